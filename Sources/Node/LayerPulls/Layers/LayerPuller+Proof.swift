import ChunkCore
import Cluster
import Concurrency
import ControlAPI
import Downloads
import FetchScheduling
import Fetching
import ImageState
import Integrity
import LazyIndex
import LinuxSystem
import Logging
import OCISpec
import RegistryClient

// The proof that `LayerAccess` requires: an image's blob has the content of a layer that came with another image.
extension LayerPuller {
    // @unchecked: one task uses it, for one piece after the other.
    private final class ArchiveHash: @unchecked Sendable {
        var hasher = SHA256()
        var size: UInt64 = 0
    }

    private struct NoSlot: Error, CustomStringConvertible {
        let description: String = "the proof of a layer is waiting for other downloads"
    }

    /// Proofs and layers share the queue's names, and a config can list any diff ID that it can predict.
    private static let proofSalt: Digest = randomName()
    private static let proofPiecesAtOnce: Int = 4

    /// Continues a download as a proof, if the gate has obtained the layer from another image meanwhile. It runs outside
    /// the layer's flight, so pulls of other blobs do not wait for it. After a failure, `LayerAccess` decides.
    func continueAsProof(_ layer: OCIImage.Layer, from source: PieceSource, _ routes: DownloadContext) async throws {
        guard !layers.isObtained(layer.pair), let spool = routes.pieces[layer.descriptor.digest],
            !spool.table.held.isEmpty, let limit = try await routes.proofLimit(layer)
        else { return }
        do { try await prove(layer, from: source, spool: spool, limit: limit) } catch {
            try Task.checkCancellation()
            if error is NoSlot { throw error }
            ToleratedErrors.note("cannot verify a layer with the pieces of its download", error)
        }
    }

    /// Compares all of a blob with its diff ID, and notes the pair as obtained.
    /// - Parameter limit: the archive has no more bytes than this.
    package func prove(_ layer: OCIImage.Layer, from source: PieceSource, spool: LayerSpool? = nil, limit: UInt64)
        async throws
    {
        try await engine.pulling([layer.diffID], at: source.priority) {
            // Another repository may be slow on purpose.
            var name: Digest = SHA256.hash(Array("\(Self.proofSalt) \(source.origin.name) \(layer.pair.id)".utf8))
            while !layers.isObtained(layer.pair) {
                var entry: DownloadQueue.Download = source.download(name, blob: layer.descriptor.digest, isFile: false)
                entry.verifiedLayer = layer.diffID
                let (flight, isNew) = engine.proofs.begin(name.hex) { [entry] in
                    try await LargeWindow.claiming(for: source.origin.name) { window in
                        try await engine.writing(entry) { try await verify(layer, source, spool, window, limit: limit) }
                    }
                }
                defer { if isNew { flight.cancel() } }
                do { try await wait(forProof: flight, name, source, isOwn: isNew) } catch {
                    if isNew || error is NoSlot { throw error }
                    // The other pull reports its error, which may be due to its credentials.
                    try Task.checkCancellation()
                }
                if isNew { return }
                name = Self.randomName()
            }
        }
    }

    private static func randomName() -> Digest { SHA256.hash((0..<16).map { _ in UInt8.random(in: 0...255) }) }

    /// As with a download, a pull for containers does not wait long for a slot, or for another pull that gets nothing.
    private func wait(
        forProof flight: SingleFlight<String, Void>.Flight, _ name: Digest, _ source: PieceSource, isOwn: Bool
    ) async throws {
        guard let silence = source.fetcher.silence, silence.endsRequests else { return try await flight.wait() }
        var waitsLeft: Int = 2
        while try await flight.wait(atMost: silence.limit) == nil {
            if engine.queue.writer(of: name) == nil {
                waitsLeft -= 1
                if waitsLeft == 0 { throw NoSlot() }
            } else if !isOwn, silence.isSilent(source.origin.name) {
                return
            }
        }
    }

    private func verify(
        _ layer: OCIImage.Layer, _ source: PieceSource, _ spool: LayerSpool?, _ window: LargeWindow, limit: UInt64
    )
        async throws
    {
        if layers.isObtained(layer.pair) { return }
        let table: PieceTable = spool?.table ?? PieceTable(layer.descriptor)
        var download = PieceDownload(table: table, store: spool, source: source)
        download.source.timeout = .zero
        defer { table.freeBuffers() }
        do { try await compare(layer, download, window, limit: limit) } catch {
            // Peers must not get these pieces.
            if Self.isOfBytes(error) || (error as? AgentError)?.code == .image {
                _ = await download.noteDigestMismatch()
            }
            throw error
        }
        download.confirm()
        layers.noteObtained(layer.pair)
    }

    /// A sample would not do: most of a private layer may be public.
    private func compare(_ layer: OCIImage.Layer, _ download: PieceDownload, _ window: LargeWindow, limit: UInt64)
        async throws
    {
        let mismatch = AgentError(
            .image,
            "layer \(layer.descriptor.digest) of \(download.source.origin.name) does not have the diff ID "
                + "\(layer.diffID) that the image's config lists")
        var pieces: OrderedDownload<[UInt8]> = download.pieces(
            of: layer.diffID, guaranteed: Self.proofPiecesAtOnce, extra: SharedAllowance(0), download.bytes)
        defer { pieces.close() }
        let decoder = try LayerDecoder(layer.compression, claiming: window)
        let archive = ArchiveHash()
        while let piece = try await pieces.next(window: Self.proofPiecesAtOnce) {
            decoder.add(piece.value)
            try await work.run {
                while try decoder.next(
                    Int(LayerPieces.size),
                    { bytes in
                        archive.size += UInt64(bytes.count)
                        guard archive.size <= limit else { throw mismatch }
                        archive.hasher.update(bytes)
                    })
                {}
            }
        }
        guard archive.hasher.finalize() == layer.diffID else { throw mismatch }
    }
}
