internal import Foundation
internal import LinuxSystem
internal import NodePlan

/// The node's file system, which a pod has at /host. Paths are the node's, and its symbolic links are resolved as there.
struct NodeFiles: Sendable {
    /// Empty on the node itself.
    let root: String

    /// Limit of symbolic links in one path, as in path_resolution(7).
    private static let maxLinks = 40
    /// Limit of a file that is read whole.
    static let maxBytes = 4 << 20

    /// The path on the node without symbolic links. Components that do not exist stay as written.
    func resolved(_ path: String) -> String {
        var (done, pending, links) = ([Substring](), Array(path.split(separator: "/").reversed()), 0)
        while let part = pending.popLast() {
            if part == ".." { _ = done.popLast() }
            if part == "." || part == ".." { continue }
            guard links < Self.maxLinks, let target = Self.target(root + "/" + (done + [part]).joined(separator: "/"))
            else {
                done.append(part)
                continue
            }
            links += 1
            if target.hasPrefix("/") { done = [] }
            pending += target.split(separator: "/").reversed()
        }
        return "/" + done.joined(separator: "/")
    }

    /// The path for this process.
    func local(_ path: String) -> String { root + resolved(path) }

    /// The same for a name itself, even if it is a symbolic link.
    func entry(_ path: String) -> String { local(path.parentDirectory) + "/" + path.lastComponent }

    private static func target(_ local: String) -> String? {
        withUnsafeTemporaryAllocation(of: CChar.self, capacity: Int(PATH_MAX)) { buffer in
            let count = buffer.baseAddress.map { readlink(local, $0, buffer.count) } ?? -1
            return count < 0 ? nil : String(decoding: buffer[..<count].map(UInt8.init(bitPattern:)), as: UTF8.self)
        }
    }

    func linkTarget(_ path: String) -> String? { Self.target(entry(path)) }
    func exists(_ path: String) -> Bool { Directory.exists(entry(path)) }
    /// `S_IFREG` and so on, behind any links.
    func kind(_ path: String) -> mode_t? { FileMode(path: local(path)).map { $0.mode & S_IFMT } }

    /// Nil if a path leads nowhere, or into a process that has ended. Any other error is thrown.
    static func ifPresent<Value>(_ body: () throws -> Value?) throws -> Value? {
        do { return try body() } catch {
            guard let code = (error as? SystemError)?.errno, [ENOENT, ENOTDIR, ELOOP, ESRCH].contains(code) else {
                throw error
            }
            return nil
        }
    }

    /// Empty for a missing directory. Throws for an unreadable one.
    func checkedNames(_ path: String) throws -> [String] {
        try Self.ifPresent { try Directory.names(local(path)) } ?? []
    }

    /// Nil unless it is a regular file within the limit. Throws for an unreadable one.
    func checkedRead(_ path: String, limit: Int = maxBytes) throws -> [UInt8]? {
        let local: String = local(path)
        return try Self.ifPresent {
            guard let mode = FileMode(path: local)?.mode else { throw SystemError(errno, "lstat", path) }
            guard mode & S_IFMT == S_IFREG else { return nil }
            let bytes = try File(path: local, flags: O_RDONLY | O_NONBLOCK).readToEnd(limit: limit, path: path)
            return bytes.count <= limit ? bytes : nil
        }
    }

    func checkedText(_ path: String, limit: Int = maxBytes) throws -> String? {
        try checkedRead(path, limit: limit).map { String(decoding: $0, as: UTF8.self) }
    }

    /// An unreadable directory is reported, and treated as empty. Use `checkedNames` where that would do harm.
    func names(_ path: String) -> [String] { tolerating("cannot list a directory") { try checkedNames(path) } ?? [] }

    /// An unreadable file is reported, and treated as missing. Use `checkedRead` where that would do harm.
    func read(_ path: String, limit: Int = maxBytes) -> [UInt8]? {
        tolerating("cannot read a file") { try checkedRead(path, limit: limit) }
    }

    func text(_ path: String, limit: Int = maxBytes) -> String? {
        read(path, limit: limit).map { String(decoding: $0, as: UTF8.self) }
    }

    /// The `cmdline` or `environ` of a process of the node.
    func strings(of pid: Int, _ name: String) -> [String] {
        (read("/proc/\(pid)/\(name)") ?? []).split(separator: 0).map { String(decoding: $0, as: UTF8.self) }
    }

    func makeDirectory(_ path: String, mode: mode_t = 0o755) throws {
        guard kind(path) != S_IFDIR else { return }
        try makeDirectory(path.parentDirectory)
        try Directory.create(local(path), mode: mode)
    }

    /// Replaces a file atomically and durably. `check` gets the closed file's temporary path.
    func replace(
        _ path: String, mode: mode_t, group: gid_t? = nil, check: (String) throws -> Void = { _ in },
        fill: (File) throws -> Void
    ) throws {
        try makeDirectory(path.parentDirectory)
        let temporary = entry(path) + ".new"
        // In a directory of another user, it may be any kind of file.
        unlink(temporary)
        do {
            do {
                let file = try File(path: temporary, flags: O_WRONLY | O_CREAT | O_EXCL)
                try fill(file)
                if let group { try retrying("fchown", path) { fchown(file.descriptor, 0, group) } }
                try retrying("fchmod", path) { fchmod(file.descriptor, mode) }
                try file.sync()
            }
            try check(path + ".new")
        } catch {
            unlink(temporary)
            throw error
        }
        try Directory.rename(temporary, to: entry(path))
        try Directory.open(local(path.parentDirectory)).sync()
    }

    func write(_ path: String, _ text: String, mode: mode_t = 0o644) throws {
        try replace(path, mode: mode, fill: { try $0.writeAll(Array(text.utf8), at: 0) })
    }

    /// Writes only what differs. Returns whether it did.
    @discardableResult
    func update(_ path: String, _ bytes: [UInt8], mode: mode_t = 0o644, group: gid_t? = nil) throws -> Bool {
        guard read(path) != bytes else { return false }
        try replace(path, mode: mode, group: group, fill: { try $0.writeAll(bytes, at: 0) })
        return true
    }

    func link(_ path: String, to target: String) throws {
        try makeDirectory(path.parentDirectory)
        unlink(entry(path))
        try retrying("symlink", path) { symlink(target, entry(path)) }
    }

    /// Removes a file, a link or a tree. It never enters a mount.
    func remove(_ path: String) throws {
        let entry = entry(path)
        guard let mode = FileMode(path: entry)?.mode else { return }
        guard mode & S_IFMT == S_IFDIR else { return _ = try retrying("unlink", path) { unlink(entry) } }
        try empty(path)
        try retrying("rmdir", path) { rmdir(entry) }
    }

    func empty(_ directory: String) throws {
        var remover = Remover()
        try TreeWalk.walk(Directory.open(local(directory)), &remover)
        if let failure = remover.failure { throw InstallError("cannot empty \(directory): \(failure)") }
    }

    func removeIfEmpty(_ path: String) { rmdir(entry(path)) }

    private struct Remover: TreeVisitor {
        var failure: SystemError?

        mutating func visit(_ name: EntryName, isDirectory: Bool, in directory: Int32, depth: Int) -> Bool {
            if unlinkat(directory, name, 0) == 0 || errno == ENOENT { return false }
            if errno == EISDIR { return true }
            failed(SystemError(errno, "unlink", DirectoryStream.text(name)))
            return false
        }

        mutating func leave(_ name: EntryName, in directory: Int32) {
            if unlinkat(directory, name, AT_REMOVEDIR) != 0 {
                failed(SystemError(errno, "rmdir", DirectoryStream.text(name)))
            }
        }

        mutating func failed(_ error: SystemError) { failure = failure ?? error }
    }
}
