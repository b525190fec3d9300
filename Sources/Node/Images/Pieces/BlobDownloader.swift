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

    /// Takes the pieces in order, and again from the start after a peer's wrong bytes.
    /// `isFromOrigin`: this node has the piece from the download's own repository.
    package typealias Sink = @Sendable (_ bytes: [UInt8], _ offset: UInt64, _ isFromOrigin: Bool) throws -> Void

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

    let engine: DownloadEngine
    let exchange: LayerExchange?
    /// Pieces in flight beyond the first of each blob: 64 MiB of memory.
    private let extraPieces = SharedAllowance(16)

    /// Takes a slot without waiting. Returns the call that frees it; nil if there is none.
    package func slot(for blob: Digest) -> (@Sendable () -> Void)? { engine.mirrorSlot(for: blob) }

    package func offerToPulls(_ blobs: (any LocalBlobs)?) { engine.localBlobs.withLock { $0 = blobs } }

    /// Whether pieces are kept for peers or the indexer at this moment.
    package var keepsPieces: Bool { exchange?.keepsPieces == true }

    /// Frees the spool of a layer that the mirror now serves from its cache.
    package func release(_ unit: LayerExchange.Unit) { exchange?.dropMirrored(unit) }

    /// Returns once the sink has bytes that match the blob's digest.
    /// - Parameter onSent: gets the size of each piece that a peer takes from the spool.
    package func download(
        _ blob: Descriptor, of origin: Reference, sharing: Sharing?, with fetcher: PieceFetcher, on work: WorkQueue,
        onSent: @escaping @Sendable (UInt64) -> Void, into sink: @escaping Sink
    ) async throws {
        // No piece is retried, since the client continues at the registry.
        let source = PieceSource(
            origin: origin, fetcher: fetcher, peers: exchange?.cluster, engine: engine, priority: .demand,
            stalls: StalledDownloads(), work: work, timeout: .zero, isForMirror: true, onSent: onSent)
        var spool: LayerSpool?
        if case .pieces(let unit) = sharing { spool = await exchange?.join([unit], from: source).pulls[0] }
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
        } else if case .part(let part) = sharing {
            download = PieceDownload(table: download.table, store: SinglePiece(name: part), source: source)
        }
        while true {
            let (found, isFromOrigin) = try await copy(download, into: sink)
            if found == blob.digest { return download.confirm() }
            // The sink may have passed the origin's bytes on, so those are not replaced.
            guard await download.noteDigestMismatch(), !isFromOrigin else {
                throw RegistryError(
                    .digestMismatch, "blob of \(origin.name) hashes to \(found), expected \(blob.digest)")
            }
        }
    }

    private func copy(_ download: PieceDownload, into sink: @escaping Sink) async throws -> (Digest, isFromOrigin: Bool)
    {
        let table: PieceTable = download.table
        var pieces = download.pieces(of: table.blob.digest, guaranteed: 1, extra: extraPieces) { number in
            // This raises the piece's rank, if a prefetch is fetching it.
            table.noteRelayed(number)
            return try await download.piece(number)
        }
        defer {
            pieces.close()
            table.freeBuffers()
        }
        let hash = BlobHash()
        var window = PieceWindow()
        var width: Int = 1
        var isAllFromOrigin: Bool = true
        while let piece = try await pieces.next(window: width) {
            window.note(piece.elapsed, wasAwaited: piece.wasAwaited)
            width = piece.elapsed > Self.slowPiece ? 1 : window.pieces
            let isFromOrigin: Bool = piece.value.repository == download.source.origin.name
            if !isFromOrigin { isAllFromOrigin = false }
            try await download.source.work.run {
                try sink(piece.value.bytes, table.range(of: piece.number).lowerBound, isFromOrigin)
                piece.value.bytes.withUnsafeBytes { hash.hasher.update($0) }
            }
        }
        return (hash.hasher.finalize(), isAllFromOrigin)
    }
}

extension LayerPuller {
    package func blobDownloader(_ exchange: LayerExchange?) -> BlobDownloader {
        BlobDownloader(engine: engine, exchange: exchange)
    }
}
