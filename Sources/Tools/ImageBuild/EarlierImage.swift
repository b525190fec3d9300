import ChunkCore
import Glibc
import LinuxSystem
import OCISpec
import RegistryClient

extension ImageSink {
    /// Maximum size of all chunk indexes of an earlier image together, in bytes: as much as the index of one blob may
    /// have.
    private static let maxIndexes = Limits.maxChunkIndexSize

    /// The blobs of an earlier image at the destination, which a new image can reuse; empty when the earlier image is
    /// for other platforms. Blobs that the destination no longer has are left out.
    func blobs(of tag: String, for platform: Platform) async throws -> [PackedBlob] {
        let name: String
        var reader: any ImageReader
        switch self {
        case .layout(let path, _):
            name = "oci:\(path):\(tag)"
            reader = LayoutReader(path: path, tag: tag)
        case .registry(let client, let reference):
            let earlier = try reference.at(.tag(tag))
            name = earlier.description
            reader = RegistryReader(client: client, reference: earlier)
        }
        if let index = try await reader.index() {
            guard let entry = try? index.select(platform) else { return [] }
            reader = reader.reader(of: entry)
        }
        let (_, manifest, bytes) = try await reader.manifest(platform)
        let image: ChunkdImage = try ImageBuildError.wrapping(.badSource, name) {
            try ChunkdImage(manifest: manifest, bytes: bytes)
        }
        let config = try ImageConfig(try await reader.content(image.config, limit: OCILimits.maxConfigSize))
        guard let diffIDs = config.diffIDs, diffIDs.count == manifest.layers.count,
            image.blobs.reduce(0, { $0 + $1.index.size }) <= UInt64(Self.maxIndexes)
        else {
            throw ImageBuildError(
                .badSource, "\(name): config and layers do not match, or there are too many layers to reuse")
        }
        var found: [PackedBlob] = []
        for (number, blob) in image.blobs.enumerated() where try await has(blob.descriptor) {
            let indexFile = try await reader.content(blob.index, limit: Limits.maxChunkIndexSize)
            guard let index = try? ChunkIndex(caibx: indexFile), index.rawSize == blob.rawSize else {
                throw ImageBuildError(.badSource, "\(name): chunk index \(blob.index.digest) does not match its blob")
            }
            found.append(
                PackedBlob(
                    description: blob, rawDigest: diffIDs[1 + 2 * number], index: index, indexFile: indexFile, path: nil
                ))
        }
        return found
    }

    private func has(_ blob: Descriptor) async throws -> Bool {
        switch self {
        case .layout(let path, _):
            return try await onThread("layout-read", Cancellation()) {
                (try? File(path: LayoutNames.blob(path, blob.digest), flags: O_RDONLY).size()) == blob.size
            }
        case .registry(let client, let reference):
            return try await wrapping(reference) { try await client.blobExists(blob.digest, in: reference) }
        }
    }
}
