import ChunkCore
import Glibc
import LinuxSystem

/// The repositories that are known to have the blobs here, kept over restarts: docs/internals/formats/store.md,
/// "The mirror's cache".
///
/// A manifest may name a blob that its repository does not have and that another image brought here. At its start
/// chunkd has no credentials with which it could ask a registry, so it remembers earlier confirmations.
extension BlobCache {
    /// Limit of bytes per file, enough for more than a hundred repositories.
    private static var maxRepositories: Int { 64 << 10 }

    /// Whether a repository is known to have the blob.
    package func isKnown(_ digest: Digest, in repository: String) -> Bool {
        repositories(of: digest).contains(repository)
    }

    /// The first repository of this registry for which the blob was downloaded.
    package func origin(of digest: Digest, at registry: String) -> String? {
        repositories(of: digest).first { $0.hasPrefix(registry + "/") }
    }

    /// Whether this registry is not known to have served the blob. Any registry can claim to have it.
    package func isForeign(_ digest: Digest, to registry: String) -> Bool {
        origin(of: digest, at: registry) == nil
    }

    package func repositories(of digest: Digest) -> [String] {
        let bytes: [UInt8]? = tolerating("cannot read the repositories of a mirrored blob", mayBeMissing: true) {
            try File(path: repositoriesPath(digest), flags: O_RDONLY | O_NOFOLLOW).contents(limit: Self.maxRepositories)
        }
        guard let bytes else { return [] }
        // A line without an end was not written whole.
        return bytes.split(separator: 0x0A, omittingEmptySubsequences: false).dropLast()
            .map { String(decoding: $0, as: UTF8.self) }
    }

    /// Notes that a repository has a blob, if the blob is here. The note is not synced: after a power cut the next pull
    /// makes it again.
    package func note(_ digest: Digest, in repository: String) throws(SystemError) {
        guard has(digest), !isKnown(digest, in: repository) else { return }
        let line = Array((repository + "\n").utf8)
        let file = try File(
            path: repositoriesPath(digest), flags: O_WRONLY | O_CREAT | O_APPEND | O_NOFOLLOW, mode: 0o600)
        guard try file.size() + UInt64(line.count) <= UInt64(Self.maxRepositories) else { return }
        // With O_APPEND the line goes to the end, whatever the offset.
        try file.writeAll(line, at: 0)
    }
}
