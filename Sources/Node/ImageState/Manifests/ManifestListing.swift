import ChunkCore
import Integrity
import OCISpec

/// What the documents of an image name, and other images may name too.
package struct ManifestListing: Sendable {
    package enum Item: Hashable, Sendable {
        case config(Digest)
        case seekTable(Digest)
        /// The places of a layer, and what is kept of it for peers.
        case checkpoints(LayerPair)
        /// The image has shown that it may use this content, or this chain of layers.
        case access(LayerPair)
        case chain(Digest)
    }

    /// The items that stand for files in the content store.
    package private(set) var files: [Item] = []
    private var layers: [(pair: LayerPair, chain: Digest?)] = []

    package init(_ image: ChunkdImage) {
        files = image.blobs.compactMap(\.seekTable).map(Item.seekTable)
        layers = image.blobs.map { ($0.pair, nil) }
    }

    /// - Parameter image: nil if the config is missing.
    package init(config: Digest, _ image: OCIImage?) {
        files = [.config(config)]
        guard let image else { return }
        files += image.layers.map { .checkpoints($0.pair) }
        let chains: [Digest] = ChainID.all(of: image.layers.map(\.diffID))
        layers = zip(image.layers, chains).map { ($0.pair, image.files == nil ? $1 : nil) }
    }

    package init(_ manifest: ImageManifest) {
        switch manifest.content {
        case .chunkd(let image): self.init(image)
        case .oci(let image, _): self.init(config: manifest.document.config.digest, image)
        }
    }

    package var pairs: [LayerPair] { layers.map(\.pair) }

    package var hasChains: Bool { layers.contains { $0.chain != nil } }

    package func layer(ofChain chain: Digest) -> Digest? { layers.first { $0.chain == chain }?.pair.content }

    /// The chain IDs of a layer and of those above it.
    package func chains(from layer: Digest) -> [Digest] {
        layers.drop { $0.pair.content != layer }.compactMap(\.chain)
    }

    /// All items of the image in this state. Access to the layers above those that the gate has was never checked.
    package func items(_ state: ImageTable.State) -> [Item] {
        var checked: ArraySlice<(pair: LayerPair, chain: Digest?)> = layers[...]
        if state.info.isPartial {
            let top: Int? = state.names.last.flatMap { name in layers.firstIndex { $0.pair.content == name } }
            checked = layers.prefix(top.map { $0 + 1 } ?? 0)
        }
        return files + checked.map { .access($0.pair) } + checked.compactMap(\.chain).map(Item.chain)
    }
}
