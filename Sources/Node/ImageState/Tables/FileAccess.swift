import ChunkCore
import Concurrency
import Integrity
import OCISpec
import RegistryClient

/// The right to one file of a model: docs/operate/security.md, "Models". A value.
///
/// A file's digest is no secret, and any registry can list it. So the key of a file that is not public is derived from
/// bytes of the file, and from the host that served them.
package struct FileAccess: Equatable, Sendable {
    private static let sampleCount: UInt64 = 4
    private static let sampleSize: UInt64 = 4096

    /// Nil for a public file.
    package let secret: Digest?
    /// The repository that served the file.
    package let repository: String

    package init(secret: Digest?, repository: String) {
        self.secret = secret
        self.repository = repository
    }

    package var key: ManifestKey? { secret.map { ManifestKey(manifest: $0.rawBytes) } }

    /// Names the right to the gate, which keeps unfinished files apart by it.
    package var right: Digest { SHA256.hash(Array("chunkd file right 1\0".utf8) + (secret?.rawBytes ?? [])) }

    /// The middle of each quarter, since headers are easy to guess; or all of a small file.
    static func samples(ofSize size: UInt64) -> [Range<UInt64>] {
        guard size > sampleCount * sampleSize else { return [0..<size] }
        let part: UInt64 = size / sampleCount
        return (0..<sampleCount).map { number in
            let start: UInt64 = number * part + (part - sampleSize) / 2
            return start..<start + sampleSize
        }
    }

    /// Derives the key from what the repository serves. Wrong bytes give a key that matches nobody else's.
    package static func prove(_ file: FileList.File, at origin: Reference, _ registry: RegistryClient) async throws
        -> Self
    {
        var message: [UInt8] = Array("chunkd file key 1\0\(origin.registry)\0".utf8) + file.content.layerID.rawBytes
        let blob: Descriptor = Descriptor(mediaType: "", digest: file.digest, size: file.size)
        let parts: [[UInt8]] = try await samples(ofSize: file.size).concurrentMap { range in
            if let data = file.data { return data }
            return try await registry.blob(blob, range: range, of: origin, bypassingCaches: false)
        }
        for part in parts { message += part }
        return FileAccess(secret: SHA256.hash(message), repository: origin.name)
    }
}
