import ChunkCore
import Glibc
import LinuxSystem

/// The directory in which containerd names its blobs by their digests. It is only read, and all calls block.
struct ContainerdStore: Sendable {
    let directory: String

    private func path(_ digest: Digest) -> String { "\(directory)/\(digest.hex)" }

    func open(_ digest: Digest) throws(SystemError) -> File {
        try File(path: path(digest), flags: O_RDONLY | O_NOFOLLOW)
    }

    /// It needs no descriptor, so a lack of those is not taken for a missing blob.
    func has(_ digest: Digest) -> Bool { access(path(digest), R_OK) == 0 }

    /// Nil if containerd does not have the blob, or it cannot be read.
    func withBlob<Value>(_ digest: Digest, _ body: (File) throws -> Value?) -> Value? {
        guard has(digest) else { return nil }
        return tolerating("cannot read a blob that containerd kept", mayBeMissing: true) { try body(try open(digest)) }
    }
}
