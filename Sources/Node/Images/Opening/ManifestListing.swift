import ChunkCore
import Integrity
import OCISpec

/// What the documents of an image name, and other images may name too.
struct ManifestListing: Sendable {
    enum Item: Hashable, Sendable {
        case config(Digest)
        case seekTable(Digest)
        /// The places of a layer, and what is kept of it for peers.
        case checkpoints(LayerPair)
        /// The image has shown that it may use this content, or this chain of layers.
        case access(LayerPair)
        case chain(Digest)
    }

    /// The items that stand for files in the content store.
    private(set) var files: [Item] = []
    private var layers: [(pair: LayerPair, chain: Digest?)] = []

    init(_ image: ChunkdImage) {
        files = image.blobs.compactMap(\.seekTable).map(Item.seekTable)
        layers = image.blobs.map { ($0.pair, nil) }
    }

    /// - Parameter image: nil if the config is missing.
    init(config: Digest, _ image: OCIImage?) {
        files = [.config(config)]
        guard let image else { return }
        files += image.layers.map { .checkpoints($0.pair) }
        let chains: [Digest] = ChainID.all(of: image.layers.map(\.diffID))
        layers = zip(image.layers, chains).map { ($0.pair, image.files == nil ? $1 : nil) }
    }

    init(_ manifest: ImageManifest) {
        switch manifest.content {
        case .chunkd(let image): self.init(image)
        case .oci(let image, _): self.init(config: manifest.document.config.digest, image)
        }
    }

    var pairs: [LayerPair] { layers.map(\.pair) }

    var hasChains: Bool { layers.contains { $0.chain != nil } }

    func layer(ofChain chain: Digest) -> Digest? { layers.first { $0.chain == chain }?.pair.content }

    /// All items of the image in this state. Access to the layers above those that the gate has was never checked.
    func items(_ state: ImageTable.State) -> [Item] {
        var checked: ArraySlice<(pair: LayerPair, chain: Digest?)> = layers[...]
        if state.info.isPartial {
            let top: Int? = state.names.last.flatMap { name in layers.firstIndex { $0.pair.content == name } }
            checked = layers.prefix(top.map { $0 + 1 } ?? 0)
        }
        return files + checked.map { .access($0.pair) } + checked.compactMap(\.chain).map(Item.chain)
    }
}
