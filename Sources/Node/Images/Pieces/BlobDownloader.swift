import ChunkCore
import Cluster
import Concurrency
import FetchScheduling
import Integrity
import LinuxSystem
import OCISpec
import RegistryClient
import Synchronization

/// The compressed blobs that the mirror has, which a pull need not download.
package protocol LocalBlobs: Sendable {
    /// Nil unless the blob is here, and the repository has it.
    /// - Parameters:
    ///   - mayWait: whether to wait for a running download of the blob.
    ///   - fetcher: it has the pull's credentials.
    func piece(
        _ range: Range<UInt64>, of blob: Descriptor, in repository: Reference, mayWait: Bool, fetcher: PieceFetcher
    ) async -> [UInt8]?
}

/// Downloads compressed blobs for the mirror, with the queue and the spools of this node's pulls. It needs no gate.
/// Thread-safe.
package struct BlobDownloader: Sendable {
    /// How peers know a blob.
    package enum Sharing: Sendable {
        case pieces(LayerExchange.Unit)
        /// A blob of one piece, as a part of its image.
        case part(PeerPart)
    }

    /// Learns of the written pieces in order, and again from the start after a peer's wrong bytes.
    /// `isFromOrigin`: this node has the piece from the download's own repository.
    package typealias Progress = @Sendable (_ range: Range<UInt64>, _ isFromOrigin: Bool) -> Void

    private struct SinglePiece: PieceStore {
        let name: PeerPart
        let isLost: Bool = false
        let waitsForPeers: Bool = true

        func part(_ number: Int, of blob: Digest) -> PeerPart? { name }
        func keep(_ number: Int, of blob: Digest, from buffer: File, isRequested: Bool) -> PieceTable.Location? { nil }
        func note(_ number: Int, of blob: Digest, isHere: Bool) {}
        func noteLatePiece() {}
    }

    // @unchecked: one task uses it, for one piece after the other.
    private final class BlobHash: @unchecked Sendable {
        var hasher = SHA256()
    }

    /// Slower pieces are fetched one at a time. Together they would take longer than peers wait for one.
    private static let slowPiece: Duration = .seconds(3)
    /// `PartTable` stops looking for a download's peers ten minutes after it has last joined.
    private static let joinInterval: Duration = .seconds(120)

    let engine: DownloadEngine
    let exchange: LayerExchange?
    /// Pieces in flight beyond the first of each blob: 64 MiB of memory.
    private let extraPieces = SharedAllowance(16)

    /// Takes a slot without waiting. Returns the call that frees it; nil if there is none.
    package func slot(for blob: Digest, of repository: String) -> (@Sendable () -> Void)? {
        engine.mirrorSlot(for: blob, of: repository)
    }

    package func offerToPulls(_ blobs: (any LocalBlobs)?) { engine.localBlobs.withLock { $0 = blobs } }

    /// Whether pieces are kept for peers or the indexer at this moment.
    package var keepsPieces: Bool { exchange?.keepsPieces == true }

    /// Frees the spool of a layer that the mirror now serves from its cache.
    package func release(_ unit: LayerExchange.Unit) { exchange?.dropMirrored(unit) }

    /// Returns once the draft has bytes that match the blob's digest.
    /// - Parameter onSent: gets the size of each piece that a peer takes from the spool.
    /// - Returns: the bytes that the origin has sent unasked, which the fetcher has not counted.
    package func download(
        _ blob: Descriptor, of origin: Reference, sharing: Sharing?, with fetcher: PieceFetcher, on work: WorkQueue,
        onSent: @escaping @Sendable (UInt64) -> Void, into draft: BlobDraft, progress: Progress
    ) async throws -> UInt64 {
        // No piece is retried, since the client continues at the registry.
        var source = PieceSource(
            origin: origin, fetcher: fetcher, peers: exchange?.cluster, engine: engine, priority: .demand,
            stalls: StalledDownloads(), work: work, timeout: .zero, isForMirror: true, onSent: onSent)
        var spool: LayerSpool?
        if case .pieces(let unit) = sharing {
            source.followsPace = true
            source.ignoresRanges = unit.ignoresRanges
            spool = await exchange?.join([unit], from: source).pulls[0]
        }
        defer { spool?.end() }
        var unkept: UnkeptPieces?
        if spool == nil, source.peers?.isAlone == false, case .pieces(let unit) = sharing {
            unkept = UnkeptPieces(blob, of: unit)
        }
        if let unkept { await source.peers?.partTable.join([unkept]) }
        defer { if let unkept { source.peers?.partTable.remove(unkept.parts.id, of: unkept) } }
        var download = PieceDownload(table: PieceTable(blob), store: unkept, source: source)
        if let table = spool?.tables[blob.digest], table.blob.size == blob.size {
            download = PieceDownload(table: table, store: spool, source: source)
            table.draft.withLock { $0 = draft }
        } else if case .part(let part) = sharing {
            download = PieceDownload(table: download.table, store: SinglePiece(name: part), source: source)
        }
        defer { download.table.endDraft() }
        while true {
            let (found, fromOthers) = try await copy(download, into: draft, progress)
            if found == blob.digest {
                download.confirm()
                return source.ignoresRanges && fromOthers < blob.size ? fromOthers : 0
            }
            // The mirror may have passed the origin's bytes on, so those are not replaced.
            guard await download.noteDigestMismatch(), fromOthers > 0 else {
                throw RegistryError(
                    .digestMismatch, "blob of \(origin.name) hashes to \(found), expected \(blob.digest)")
            }
        }
    }

    /// Returns the digest of the draft, and the number of its bytes that did not come from the origin.
    private func copy(
        _ download: PieceDownload, into draft: BlobDraft, _ progress: Progress
    ) async throws -> (Digest, fromOthers: UInt64) {
        let table: PieceTable = download.table
        var pieces = download.pieces(of: table.blob.digest, guaranteed: 1, extra: extraPieces) { number in
            // This raises the piece's rank, if a prefetch is fetching it.
            table.noteRelayed(number)
            _ = try await download.place(of: number)
        }
        defer {
            pieces.close()
            table.freeBuffers()
        }
        let hash = BlobHash()
        var window = PieceWindow()
        var width: Int = 1
        var fromOthers: UInt64 = 0
        var joined: ContinuousClock.Instant = .now
        while let piece = try await pieces.next(window: width) {
            window.note(piece.elapsed, wasAwaited: piece.wasAwaited)
            width = piece.elapsed > Self.slowPiece || table.pace.isSlow ? 1 : window.pieces
            let (bytes, location) = try await download.piece(piece.number)
            let isFromOrigin: Bool = location.repository == download.source.origin.name
            if !isFromOrigin { fromOthers += UInt64(bytes.count) }
            try await download.source.work.run {
                if location.file !== draft.file { try draft.write(piece.number, replaces: true) { bytes } }
                bytes.withUnsafeBytes { hash.hasher.update($0) }
            }
            progress(table.range(of: piece.number), isFromOrigin)
            if .now - joined > Self.joinInterval, let provider = download.store as? any PartProvider {
                joined = .now
                await download.source.peers?.partTable.join([provider])
            }
        }
        return (hash.hasher.finalize(), fromOthers)
    }
}

extension LayerPuller {
    package func blobDownloader(_ exchange: LayerExchange?) -> BlobDownloader {
        BlobDownloader(engine: engine, exchange: exchange)
    }
}
