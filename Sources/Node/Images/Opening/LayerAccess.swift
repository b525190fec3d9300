import ChunkCore
import Cluster
import Concurrency
import ControlAPI
import Fetching
import Integrity
import LazyIndex
import LinuxSystem
import Logging
import OCISpec
import RegistryClient

/// Decides whether a new image may use layers that came to this node with another one:
/// docs/operate/security.md, "Names and content".
///
/// A diff ID is no secret, and any config can list it. The image gets the layer if containerd would give it too, or once
/// its repository has served it.
@ImageActor
final class LayerAccess {
    // @unchecked: one task uses it, for one piece after the other.
    private final class ArchiveHash: @unchecked Sendable {
        var hasher = SHA256()
        var size: UInt64 = 0
    }

    private static let piecesAtOnce: Int = 4

    private let dependencies: ImageDependencies
    private let table: ImageTable
    private let puller: LayerPuller

    nonisolated init(_ dependencies: ImageDependencies, _ table: ImageTable, _ puller: LayerPuller) {
        (self.dependencies, self.table, self.puller) = (dependencies, table, puller)
    }

    /// Throws unless a new image may use all of its tar layers. The files of models have their own proof: `FileAccess`.
    func check(_ manifest: ResolvedManifest) async throws {
        let (all, wanted): ([OCIImage.Layer], Set<Digest>) = (
            manifest.allLayers, Set(manifest.layers.map(\.diffID))
        )
        // containerd gives an image the snapshots of its lowest layers in any case.
        for (layer, chain) in zip(all, ChainID.all(of: all.map(\.diffID))).dropFirst(
            manifest.request.inheritedLayers ?? 0)
        {
            if layer.isFile || !wanted.contains(layer.diffID) { continue }
            if await isKnown(layer.pair, orChain: manifest.isModel ? nil : chain) { continue }
            let index: ChunkIndex? = manifest.devices.first { $0.layer.diffID == layer.diffID }?.index.index
            if let index { try layer.requireKind(of: index) }
            dependencies.logger.info(
                "a layer of another image is downloaded to verify that this image has it too",
                metadata: ["image": "\(manifest.reference)", "layer": "\(layer.diffID)"])
            let limit: UInt64 = (index?.rawSize ?? 0) + UInt64(Limits.maxLayerHeaders)
            try await manifest.origins.asking { @Sendable repository in
                try await verify(layer, from: puller.source(repository, for: manifest, peers: nil), limit: limit)
            }
            note(layer.pair)
        }
    }

    /// Whether this node has obtained the pair, or has an image with it or with that chain of layers.
    func isKnown(_ pair: LayerPair, orChain chain: Digest? = nil) async -> Bool {
        if puller.layers.isObtained(pair) { return true }
        await table.readListings(dependencies)
        return table.states.has(.listed(.access(pair))) || chain.map { table.states.has(.listed(.chain($0))) } == true
    }

    nonisolated func note(_ pair: LayerPair) { puller.layers.noteObtained(pair) }

    /// Downloads all of a layer and compares it with its diff ID. A sample would not do: most of a private layer may be
    /// public. Nothing is stored.
    /// - Parameter limit: the archive has no more bytes than this.
    private func verify(_ layer: OCIImage.Layer, from source: PieceSource, limit: UInt64) async throws {
        let mismatch = AgentError(
            .image,
            "layer \(layer.descriptor.digest) of \(source.origin.name) does not have the diff ID \(layer.diffID) "
                + "that the image's config lists")
        var download = PieceDownload(table: PieceTable(layer.descriptor), store: nil, source: source)
        download.source.timeout = .zero
        var pieces: OrderedDownload<[UInt8]> = download.pieces(
            of: layer.diffID, guaranteed: Self.piecesAtOnce, extra: SharedAllowance(0), download.bytes)
        defer { pieces.close() }
        let (decoder, archive): (LayerDecoder, ArchiveHash) = (try LayerDecoder(layer.compression), ArchiveHash())
        while let piece = try await pieces.next(window: Self.piecesAtOnce) {
            decoder.add(piece.value)
            try await puller.work.run {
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
