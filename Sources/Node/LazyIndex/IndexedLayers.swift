import ChunkCore
import OCISpec
import Synchronization

/// Layers that have an index in some repository, so that they need not be read again. Thread-safe.
final class IndexedLayers: Sendable {
    struct Entry {
        let parts: LazyIndex.Layer
        let index: LazyIndex
        let repository: Reference
    }

    /// Another compression of an archive has other checkpoints. Another registry could name a private layer that it
    /// does not have, and would get the names of its files.
    private struct Key: Hashable {
        let registry: String
        let compressed: Digest
    }

    /// Limit of layers. When it is reached, all are forgotten.
    private static let limit = 16_384
    private let entries = Mutex<[Key: Entry]>([:])

    subscript(layer: OCIImage.Layer, of image: Reference) -> Entry? {
        entries.withLock { $0[Key(registry: image.registry, compressed: layer.descriptor.digest)] }
    }

    func add(_ layers: [OCIImage.Layer], of image: Reference, _ index: LazyIndex, in repository: Reference) {
        entries.withLock { entries in
            if entries.count + layers.count > Self.limit { entries = [:] }
            for layer in layers {
                guard let parts = index.layers[layer.diffID] else { continue }
                let key = Key(registry: image.registry, compressed: layer.descriptor.digest)
                entries[key] = Entry(parts: parts, index: index, repository: repository)
            }
        }
    }
}
