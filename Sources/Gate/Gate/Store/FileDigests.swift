import ChunkCore
import Glibc
import Integrity
import LinuxSystem

/// The digests of stored files that were hashed for one request. Each counts only while its file is unchanged.
struct FileDigests: Sendable {
    /// A file as it is at one moment, and the bytes that are hashed before it. The file stays open, so that no other
    /// can get its inode number.
    struct Input: Sendable {
        fileprivate struct Version: Hashable {
            let identity: FileIdentity
            let size: UInt64
            let seconds: Int
            let nanoseconds: Int
            let prefix: [UInt8]
        }

        private let file: File
        fileprivate let version: Version

        init(_ file: File, after prefix: [UInt8] = []) throws(SystemError) {
            let status: stat = try file.status()
            self.file = file
            version = Version(
                identity: try FileIdentity(descriptor: file.descriptor), size: UInt64(status.st_size),
                seconds: status.st_mtim.tv_sec, nanoseconds: status.st_mtim.tv_nsec, prefix: prefix)
        }

        var size: UInt64 { version.size }

        func hash() throws(SystemError) -> Digest {
            let buffer = UnsafeMutableRawBufferPointer.allocate(byteCount: 256 << 10, alignment: 4096)
            defer { buffer.deallocate() }
            var hasher = SHA256()
            version.prefix.withUnsafeBytes { hasher.update($0) }
            for offset in stride(from: 0, to: size, by: buffer.count) {
                let count: Int = try file.readAll(into: buffer, at: offset)
                hasher.update(UnsafeRawBufferPointer(rebasing: buffer[..<count]))
            }
            return hasher.finalize()
        }
    }

    private var known: [Input.Version: (input: Input, digest: Result<Digest, SystemError>)] = [:]

    func contains(_ input: Input) -> Bool { known[input.version] != nil }

    mutating func note(_ digest: Result<Digest, SystemError>, of input: Input) {
        known[input.version] = (input, digest)
    }

    /// Hashes the file unless its digest is known.
    func digest(of input: Input) throws(SystemError) -> Digest {
        guard let found = known[input.version] else { return try input.hash() }
        return try found.digest.get()
    }
}
