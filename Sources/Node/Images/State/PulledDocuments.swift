import ChunkCore
import Fetching
import ImageState
import Integrity
import OCISpec
import RegistryClient
import Synchronization

/// Finds the layers of an image that containerd has pulled, from documents that passed through the mirror or are stored,
/// and otherwise from the registry. Thread-safe.
final class PulledDocuments: Sendable {
    /// Limits of the manifests and indexes in memory. The oldest are dropped.
    private static let maxDocuments: Int = 256
    private static let maxBytes: Int = 4 << 20

    private let dependencies: ImageDependencies
    private let recent: Mutex<[(digest: Digest, bytes: [UInt8], entries: [Digest])]> = Mutex([])

    init(_ dependencies: ImageDependencies) { self.dependencies = dependencies }

    func keep(_ document: FetchedManifest) {
        recent.withLock { recent in
            recent.removeAll { $0.digest == document.descriptor.digest }
            recent.append((document.descriptor.digest, document.bytes, Self.entries(of: document)))
            while recent.count > Self.maxDocuments || recent.reduce(0, { $0 + $1.bytes.count }) > Self.maxBytes {
                recent.removeFirst()
            }
        }
    }

    /// The manifests that a recent image index lists. With `download`, the registry is asked for any other.
    func entries(ofIndex digest: Digest, download: Reference?) async -> [Digest] {
        if let known = recent.withLock({ $0.last { $0.digest == digest }?.entries }) { return known }
        guard let download, let found = try? await document(download, true) else { return [] }
        return Self.entries(of: found)
    }

    /// The recent image indexes that list this manifest.
    func indexes(of manifest: Digest) -> [Digest] {
        recent.withLock { $0.filter { $0.entries.contains(manifest) }.map(\.digest) }
    }

    private static func entries(of fetched: FetchedManifest) -> [Digest] {
        if case .index(let index) = fetched.document { index.manifests.map(\.digest) } else { [] }
    }

    /// The layers for this node's platform. Empty if the reference names no image that chunkd could mount.
    func layers(of image: Reference, mayDownload: Bool) async throws -> [PullSourceTable.Layer] {
        let found: (descriptor: Descriptor, manifest: Manifest, bytes: [UInt8])
        do {
            found = try await dependencies.registry.imageManifest(
                in: try await document(image, mayDownload), of: image, platform: .current
            ) { (entry) throws(RegistryError) in try await self.document(entry, mayDownload) }
        } catch {
            guard error.code == .noMatchingPlatform else { throw error }
            return []
        }
        if FileList.isModel(manifest: found.bytes) { return [] }
        let config: [UInt8] =
            ImageManifest.isOCI(found.manifest) ? try await config(found.manifest.config, image, mayDownload) : []
        let manifest: ImageManifest? = try? ImageManifest(
            digest: found.descriptor.digest, bytes: found.bytes, config: config, name: image.name)
        switch manifest?.content {
        case nil: return []
        case .chunkd(let native):
            return native.blobs.flatMap { blob in
                Set([blob.name, blob.descriptor.digest]).map { Self.layer($0, blob.descriptor) }
            }
        case .oci(let oci, _):
            return zip(oci.layers, ChainID.all(of: oci.layers.map(\.diffID))).map {
                Self.layer($0.diffID, $0.descriptor, chain: $1, $0.compression)
            }
        }
    }

    private static func layer(
        _ name: Digest, _ stored: Descriptor, chain: Digest? = nil, _ compression: MediaTypes.LayerCompression? = nil
    ) -> PullSourceTable.Layer {
        PullSourceTable.Layer(
            name: name, chain: chain, digest: stored.digest, size: stored.size, compression: compression)
    }

    private func document(_ reference: Reference, _ mayDownload: Bool) async throws(RegistryError) -> FetchedManifest {
        var bytes: [UInt8]? = recent.withLock { $0.last { $0.digest == reference.digest }?.bytes }
        if bytes == nil, let digest = reference.digest {
            bytes = await dependencies.stored(.manifest, digest, limit: Limits.maxManifestSize)
        }
        if let bytes { return try FetchedManifest(bytes, mediaType: nil) }
        guard mayDownload else { throw Self.absent }
        let fetched: FetchedManifest = try await dependencies.registry.manifest(reference)
        keep(fetched)
        return fetched
    }

    private func config(_ config: Descriptor, _ image: Reference, _ mayDownload: Bool) async throws -> [UInt8] {
        if let bytes = await dependencies.stored(.config, config.digest, limit: OCILimits.maxConfigSize) {
            return bytes
        }
        guard mayDownload else { throw Self.absent }
        return try await dependencies.registry.blob(config, of: image, limit: OCILimits.maxConfigSize)
    }

    private static let absent = RegistryError(.notFound, "a document of the image is not on this node")
}
