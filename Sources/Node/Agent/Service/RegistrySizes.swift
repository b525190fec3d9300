import ChunkCore
import ImageState
import OCISpec
import RegistryClient
import Synchronization

/// The sizes that registries show for this node's images. Each manifest is read once. Thread-safe.
final class RegistrySizes: Sendable {
    private let known: Mutex<[Digest: UInt64]> = Mutex([:])

    /// An image whose manifest is not stored has no entry.
    /// - Parameter images: all of the node's, since others are forgotten.
    func sizes(of images: [Digest], _ node: ImageDependencies) async -> [Digest: UInt64] {
        let earlier = known.withLock { $0 }
        var sizes: [Digest: UInt64] = [:]
        for image in images {
            sizes[image] = earlier[image]
            guard sizes[image] == nil, let bytes = await node.stored(.manifest, image, limit: Limits.maxManifestSize)
            else { continue }
            sizes[image] = (try? OCIJSON.decode(Manifest.self, from: bytes))?.registryBytes
        }
        known.withLock { [sizes] in $0 = sizes }
        return sizes
    }
}

extension Manifest {
    /// The size of all layers as they are stored, including those that containerd has unpacked.
    var registryBytes: UInt64 { layers.reduce(0) { $0 &+ $1.size } }
}
