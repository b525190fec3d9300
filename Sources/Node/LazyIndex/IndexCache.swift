import ChunkCore
import Glibc
import Integrity
import LinuxSystem

/// A directory of files with a size limit. The least recently used files are removed first. Every call blocks on the
/// disk.
struct IndexCache: Sendable {
    private struct Entry {
        let cost: UInt64
        var lastUse: UInt64
        /// Whether this process has written the file or compared it with its name.
        var isVerified: Bool
    }

    /// Added to the size of each file, for its last block and its inode. It also limits the number of entries in memory.
    static let overhead: UInt64 = 8 << 10

    let limit: UInt64
    /// Bytes of all files, with their overhead.
    private(set) var size: UInt64 = 0
    private let directory: String
    private var entries: [Digest: Entry] = [:]
    private var uses: UInt64 = 0

    /// Restores the files of an earlier process. Their modification times are their last uses.
    init(directory: String, limit: UInt64) throws(SystemError) {
        (self.directory, self.limit) = (directory, limit)
        try Directory.create(directory, mode: 0o700)
        var found: [(name: Digest, status: stat)] = []
        for name in try Directory.names(directory) {
            var status: stat = stat()
            if let digest = Digest(hex: name), lstat(path(digest), &status) == 0 {
                found.append((digest, status))
            } else {
                unlink("\(directory)/\(name)")
            }
        }
        found.sort {
            ($0.status.st_mtim.tv_sec, $0.status.st_mtim.tv_nsec) < (
                $1.status.st_mtim.tv_sec, $1.status.st_mtim.tv_nsec
            )
        }
        for (name, status) in found { add(name, bytes: UInt64(status.st_size), isVerified: false) }
        makeRoom(for: 0)
    }

    /// Counts as a use of the file. False when there is no such file.
    mutating func use(_ name: Digest) -> Bool {
        guard entries[name] != nil else { return false }
        guard utimes(path(name), nil) == 0 else {
            remove(name)
            return false
        }
        uses += 1
        entries[name]?.lastUse = uses
        return true
    }

    /// Nil when the file is missing, unreadable or longer than `limit`.
    mutating func contents(of name: Digest, limit: Int) -> [UInt8]? {
        use(name)
            ? tolerating("cannot read a cached index", mayBeMissing: true) { try open(name).contents(limit: limit) }
            : nil
    }

    /// Up to `count` bytes of a file that is named by its SHA-256. A damaged file is removed, so that it is made again.
    mutating func piece(of name: Digest, at offset: UInt64, count: Int) -> [UInt8]? {
        guard let entry = entries[name], offset <= entry.cost - Self.overhead else { return nil }
        do throws(SystemError) {
            let file: File = try open(name)
            if !entry.isVerified, try file.sha256() != name { throw SystemError(EBADMSG, "verify", path(name)) }
            entries[name]?.isVerified = true
            return try file.bytes(at: offset, count: min(count, Int(entry.cost - Self.overhead - offset)))
        } catch {
            ToleratedErrors.note("cannot read a cached index", error)
            // Other errors, such as a lack of descriptors, say nothing about the file.
            if [ENOENT, EIO, EBADMSG, EUCLEAN].contains(error.errno) { remove(name) }
            return nil
        }
    }

    /// The file is not synced, since a lookup may write hundreds. What a power cut tears counts as missing or damaged.
    mutating func write(_ bytes: [UInt8], as name: Digest) throws(SystemError) {
        remove(name)
        makeRoom(for: UInt64(bytes.count) + Self.overhead)
        do throws(SystemError) {
            try File(path: path(name), flags: O_WRONLY | O_CREAT | O_TRUNC | O_NOFOLLOW, mode: 0o600)
                .writeAll(bytes, at: 0)
        } catch {
            unlink(path(name))
            throw error
        }
        add(name, bytes: UInt64(bytes.count), isVerified: true)
    }

    private func path(_ name: Digest) -> String { "\(directory)/\(name.hex)" }

    private func open(_ name: Digest) throws(SystemError) -> File {
        try File(path: path(name), flags: O_RDONLY | O_NOFOLLOW)
    }

    private mutating func add(_ name: Digest, bytes: UInt64, isVerified: Bool) {
        uses += 1
        entries[name] = Entry(cost: bytes + Self.overhead, lastUse: uses, isVerified: isVerified)
        size += bytes + Self.overhead
    }

    private mutating func remove(_ name: Digest) {
        guard let entry = entries.removeValue(forKey: name) else { return }
        size -= entry.cost
        unlink(path(name))
    }

    private mutating func makeRoom(for cost: UInt64) {
        guard size + cost > limit else { return }
        for (name, _) in entries.sorted(by: { $0.value.lastUse < $1.value.lastUse }) where size + cost > limit {
            remove(name)
        }
    }
}

extension File {
    /// Hashes the whole file. This blocks.
    func sha256() throws(SystemError) -> Digest {
        var hasher: SHA256 = SHA256()
        let end: UInt64 = try size()
        for offset in stride(from: 0, to: end, by: IndexProtocol.pieceSize) {
            let piece: [UInt8] = try bytes(at: offset, count: Int(min(UInt64(IndexProtocol.pieceSize), end - offset)))
            piece.withUnsafeBytes { hasher.update($0) }
        }
        return hasher.finalize()
    }
}
