import ChunkCore
import Glibc
import Integrity
import LinuxSystem

/// Reads and writes the files of the store.
enum StoreFiles {
    /// Prefixes of directories that are being written or removed. If that is interrupted, they go at the next start.
    static let (newPrefix, removedPrefix): (String, String) = (".new-", ".old-")

    static func read(_ path: String, limit: Int) throws(SystemError) -> [UInt8] {
        try File(path: path, flags: O_RDONLY | O_NOFOLLOW).contents(limit: limit)
    }

    /// The names in a directory that is created on first use.
    static func names(in path: String) throws(SystemError) -> [String] {
        do throws(SystemError) { return try Directory.names(path) } catch {
            guard error.errno == ENOENT else { throw error }
            return []
        }
    }

    static func list(of digests: Set<Digest>) -> [UInt8] { digests.flatMap { Array("\($0.hex)\n".utf8) } }

    /// Parses a list with one hexadecimal digest per line.
    static func digests(in list: File?) throws(StoreError) -> Set<Digest> {
        guard
            let bytes = tolerating(
                "cannot read a list of digests", { try list?.contents(limit: Limits.maxManifestSize) })
        else {
            throw StoreError(.limit, "a list of digests is missing or too long", errno: EINVAL)
        }
        let lines: [ArraySlice<UInt8>] = bytes.split(separator: 0x0A, maxSplits: 1 << 16)
        let found: [Digest] = lines.compactMap { Digest(hex: String(decoding: $0, as: UTF8.self)) }
        guard found.count == lines.count else {
            throw StoreError(.digestMismatch, "a list of digests is damaged", errno: EINVAL)
        }
        return Set(found)
    }

    /// The path beside `path` whose name has a prefix.
    static func sibling(of path: String, _ prefix: String = newPrefix) -> String {
        let name: Int = path.reversed().prefix { $0 != "/" }.count
        return String(path.dropLast(name)) + prefix + String(path.suffix(name))
    }

    /// Makes an empty directory in which the new contents of `path` are written.
    static func stage(_ path: String) throws(SystemError) -> String {
        let temporary: String = sibling(of: path)
        try Directory.removeFlat(temporary)
        try Directory.create(temporary, mode: 0o700)
        return temporary
    }

    /// Replaces `path` with its staged directory, once the disk has accepted the metadata in it. A later write error
    /// would turn that into zeros while it is in use (docs/internals/kernel.md, law 19). A blob recovers its `data` itself.
    static func commit(_ path: String) throws(SystemError) {
        let staged: String = sibling(of: path)
        for name in try Directory.names(staged) where !["data", "mnt"].contains(name) {
            try File(path: "\(staged)/\(name)", flags: O_RDONLY | O_NOFOLLOW).writeBack()
        }
        try Directory.removeFlat(path)
        try Directory.rename(staged, to: path)
    }

    /// Removes a directory, under another name first: if this is interrupted at any point, the directory is complete or
    /// gone. Returns the bytes that its files took on disk.
    static func removeDirectory(_ path: String) throws(StoreError) -> UInt64 {
        try attempt("remove \(path)") { () throws(SystemError) in
            let away = sibling(of: path, removedPrefix)
            try Directory.removeFlat(away)
            try Directory.rename(path, to: away)
            var bytes: UInt64 = 0
            for name in try Directory.names(away) {
                var value = stat()
                // A block here is 512 bytes, whatever the file system's own are (stat(2)).
                if lstat(away + "/" + name, &value) == 0 { bytes += UInt64(value.st_blocks) * 512 }
            }
            try Directory.removeFlat(away)
            return bytes
        }
    }

    static func writeNew(_ path: String, _ bytes: [UInt8]) throws(SystemError) {
        let file = try File(path: path, flags: O_WRONLY | O_CREAT | O_EXCL)
        try file.writeAll(bytes, at: 0)
    }

    /// Copies at most `limit` bytes. It hashes exactly the bytes that it writes, from a buffer that only this process
    /// can change. It does not begin if too little free space would be left, and leaves no file behind when it fails.
    static func copyChecked(_ source: File, to path: String, limit: Int, digest: Digest) throws(StoreError) {
        do throws(StoreError) { try copy(source, to: path, limit: limit, digest: digest) } catch {
            unlink(path)
            throw error
        }
    }

    private static func copy(_ source: File, to path: String, limit: Int, digest: Digest) throws(StoreError) {
        let step = 256 << 10
        let buffer = UnsafeMutableRawBufferPointer.allocate(byteCount: step, alignment: 4096)
        defer { buffer.deallocate() }
        var hasher = SHA256()
        let (target, size) = try attempt("copy \(digest)") { () throws(SystemError) in
            (try File(path: path, flags: O_WRONLY | O_CREAT | O_EXCL), try source.size())
        }
        try DiskFloor.check(target, path, for: Int(clamping: min(size, UInt64(limit))))
        do throws(SystemError) {
            var offset: UInt64 = 0
            while true {
                let count = try source.readAll(into: buffer, at: offset)
                if count == 0 { break }
                guard offset + UInt64(count) <= UInt64(limit) else {
                    throw SystemError(EFBIG, "read", "more than \(limit) bytes for \(path)")
                }
                let part = UnsafeRawBufferPointer(rebasing: buffer[..<count])
                hasher.update(part)
                try target.writeAll(part, at: offset)
                offset += UInt64(count)
            }
        } catch { throw DiskFloor.explain(error, target, path, "copy \(digest)") }
        try requireDigest(hasher.finalize(), digest, of: "file for \(path)")
    }

    /// Maps an open file of ours for reading. Only root can write to the directory, so the file is not truncated
    /// meanwhile.
    static func withMapped(
        _ file: File, _ body: (UnsafeRawBufferPointer) throws(StoreError) -> Void
    ) throws(StoreError) {
        let size = try attempt("map a bootstrap") { () throws(SystemError) in Int(try file.size()) }
        guard size > 0 else { throw StoreError(.digestMismatch, "a bootstrap is empty", errno: EIO) }
        guard let map = mmap(nil, size, PROT_READ, MAP_PRIVATE, file.descriptor, 0), map != MAP_FAILED else {
            throw StoreError(SystemError(errno, "mmap"), "map a bootstrap")
        }
        defer { munmap(map, size) }
        try body(UnsafeRawBufferPointer(start: map, count: size))
    }
}
