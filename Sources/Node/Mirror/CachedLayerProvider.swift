import ChunkCore
import Cluster
import Concurrency
import Images
import OCISpec
import Telemetry

/// Serves peers the pieces of a layer, or of an image's layers, from the mirror's cache.
struct CachedLayerProvider: PartProvider {
    let parts: PartSet
    private let pieces: LayerPieces
    /// The layers that the repository is known to have. A manifest can list others.
    private let sizes: [Digest: UInt64]
    private let cache: BlobCache
    /// Weak, because it refers to the cluster.
    private weak var service: MirrorService?

    init?(_ unit: LayerExchange.Unit, of service: MirrorService) {
        guard let pieces = LayerPieces(unit.layers, limit: LayerExchange.maxUnitBytes) else { return nil }
        // `MirrorProvider` already counts the image among the node's complete blobs.
        parts = PartSet(unit.name, pieces, key: unit.key, isOfLayer: true)
        self.pieces = pieces
        sizes = pieces.layers.reduce(into: [:]) { if unit.missing.contains($1.digest) { $0[$1.digest] = $1.size } }
        cache = service.dependencies.cache
        self.service = service
    }

    var owner: AnyObject { cache }

    var residency: PartResidency {
        let here: [Digest: UInt64] = sizes.filter { cache.has($0.key, size: $0.value) }
        if here.isEmpty { return PartResidency(.gone) }
        if here.count == pieces.layers.count { return PartResidency(.stored) }
        // This ranks below a running download of the other layers.
        var residency = PartResidency(.queued, count: parts.count)
        for (number, piece) in pieces.all.enumerated() { residency.note(number, isHere: here[piece.layer] != nil) }
        return residency
    }

    /// The peer verifies the layer. Hashing a large one here would outlast its request.
    func read(_ number: Int, mayFetch: Bool, wait: Duration) async -> PartAnswer {
        let piece: LayerPieces.Piece = pieces.all[number]
        guard let size = sizes[piece.layer], cache.has(piece.layer, size: size),
            let dependencies = service?.ifRunning?.dependencies,
            let file = await dependencies.disk.run({ cache.unverifiedFile(piece.layer) })
        else { return .absent }
        cache.noteUse(of: piece.layer)
        return .here(file, from: piece.range.lowerBound) { isSent in
            if isSent { dependencies.mirrorMetrics.sentToPeers.increment(by: UInt64(piece.range.count)) }
        }
    }

    /// Opening hashes the blob, and removes it if it is damaged.
    func handleComplaint(about number: Int, from peer: NodeName) async {
        let layer: Digest = pieces.all[number].layer
        if let size = sizes[layer] { _ = await service?.ifRunning?.open(layer, size: size, trust: .zero) }
    }
}
