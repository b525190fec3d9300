import ChunkCore
import Integrity
import OCISpec

/// The right to one file of a model: docs/internals/access.md, "Keys". A value.
///
/// A file's digest is no secret, and any registry can list it. So the key of a file that is not public is derived from
/// bytes of the file, and from the host that served them.
package struct FileAccess: Equatable, Sendable {
    /// Nil for a public file.
    package let secret: Digest?
    /// The repository that served the file.
    package let repository: String

    package init(secret: Digest?, repository: String) {
        self.secret = secret
        self.repository = repository
    }

    /// Derives the key from the samples that the repository has served.
    package init(_ file: FileList.File, at origin: Reference, samples: [UInt8]) {
        let prefix: [UInt8] = Array("chunkd file key 1\0\(origin.registry)\0".utf8) + file.content.layerID.rawBytes
        self.init(secret: SHA256.hash(prefix + samples), repository: origin.name)
    }

    package var key: ManifestKey? { secret.map { ManifestKey(manifest: $0.rawBytes) } }

    /// Names the right to the gate, which keeps unfinished files apart by it.
    package var right: Digest { SHA256.hash(Array("chunkd file right 1\0".utf8) + (secret?.rawBytes ?? [])) }
}
