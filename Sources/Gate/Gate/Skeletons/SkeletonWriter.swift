import ChunkModel
import Glibc
import ImageFormat
import LinuxSystem

/// Writes the tree of a bootstrap into a directory, without the data of its files.
///
/// The names are a tenant's, so each call names one new entry of an open directory, and no link is followed. An entry that
/// the file system cannot hold exactly is left out: an overlay then finds it in the layer itself. So are whiteouts and
/// the marks of opaque directories, which would hide that layer.
struct SkeletonWriter {
    /// A directory whose entries are being written.
    private struct Level {
        let directory: File
        let node: BootstrapTree.Node
        let defaultList: FileTree.Xattr?
        var entries: [BootstrapTree.Entry]
    }

    /// Makes overlayfs read a file's data from the same path in the next lower directory, and fail if there is none.
    static let metacopy: String = "trusted.overlay.metacopy"
    private static let overlayPrefix: [UInt8] = Array("trusted.overlay.".utf8)
    private static let defaultListName: [UInt8] = Array("system.posix_acl_default".utf8)
    private static let itself: EntryName = Array(".".utf8CString)
    /// The errors of an entry that this file system or this process cannot create.
    private static let refusals: Set<Int32> = [
        EPERM, EACCES, EOPNOTSUPP, EINVAL, E2BIG, ERANGE, EFBIG, EMLINK, ENAMETOOLONG,
    ]
    /// Entries between two calls of `mayContinue`.
    private static let batch: Int = 512

    private let tree: BootstrapTree
    /// Has another name for each inode with several, by its number, until the end.
    private let links: File
    private var linked: Set<UInt64> = []
    private let user: uid_t = geteuid()
    private let group: gid_t = getegid()

    /// The bytes that the directories take.
    private(set) var bytes: UInt64 = 0
    private(set) var omitted: UInt64 = 0
    private(set) var firstRefusal: SystemError?

    /// - Parameter links: an empty directory on the same file system.
    init(_ tree: BootstrapTree, links: File) {
        self.tree = tree
        self.links = links
    }

    /// Writes what is in a directory of the tree. The calling thread's umask must be 0.
    mutating func write(_ root: UInt64, into target: File, mayContinue: () throws -> Void) throws {
        // New entries must inherit neither a group nor an access list.
        try retrying("fchmod") { fchmod(target.descriptor, 0o755) }
        try? target.setAttribute(Self.defaultListName, [], of: Self.itself)
        var levels: [Level] = [
            Level(directory: target, node: try tree.node(root), defaultList: nil, entries: try tree.entries(of: root))
        ]
        var count: Int = 0
        while let directory: File = levels.last?.directory {
            guard let entry: BootstrapTree.Entry = levels[levels.count - 1].entries.popLast() else {
                let level: Level = levels.removeLast()
                if !levels.isEmpty { try finish(level) }
                continue
            }
            if count % Self.batch == 0 { try mayContinue() }
            count += 1
            let name: EntryName = entry.name.map { CChar(bitPattern: $0) } + [0]
            do {
                if let level: Level = try add(try tree.node(entry.node), as: name, in: directory) {
                    levels.append(level)
                }
            } catch let error as SystemError where Self.isRefusal(error) {
                let flags: Int32 = entry.type == .directory ? AT_REMOVEDIR : 0
                if unlinkat(directory.descriptor, name, flags) != 0, errno != ENOENT { throw error }
                omitted += 1
                firstRefusal = firstRefusal ?? error
            }
        }
        for number in linked { try retrying("unlinkat") { unlinkat(links.descriptor, "\(number)", 0) } }
    }

    /// ext4 reports attributes that do not fit into one block as ENOSPC.
    private static func isRefusal(_ error: SystemError) -> Bool {
        refusals.contains(error.errno) || (error.errno == ENOSPC && error.call == "lsetxattr")
    }

    /// Returns the level of a new directory.
    private mutating func add(_ node: BootstrapTree.Node, as name: EntryName, in parent: File) throws -> Level? {
        let directory: Int32 = parent.descriptor
        if node.type == .characterDevice, node.device?.encoded == 0 { return nil }
        if linked.contains(node.number) {
            try retrying("linkat") { linkat(links.descriptor, "\(node.number)", directory, name, 0) }
            return nil
        }
        // chown(2) would leave such a file to root.
        guard node.uid != .max, node.gid != .max else { throw SystemError(EINVAL, "chown", "an ID of -1") }
        let xattrs = try tree.attributes(of: node.number).filter { !$0.name.starts(with: Self.overlayPrefix) }
        try create(node, as: name, in: parent)
        // In this order, since a change of the owner removes capabilities and the set-user-ID bit.
        if node.uid != user || node.gid != group {
            try retrying("fchownat") { fchownat(directory, name, node.uid, node.gid, AT_SYMLINK_NOFOLLOW) }
        }
        for xattr in xattrs { try parent.setAttribute(xattr.name, xattr.value, of: name) }
        if node.type == .directory {
            // The entries would inherit it. It was set only to see that it can be.
            let list: FileTree.Xattr? = xattrs.first { $0.name == Self.defaultListName }
            if list != nil { try parent.setAttribute(Self.defaultListName, [], of: name) }
            return Level(
                directory: try parent.openEntry(name, flags: O_RDONLY | O_DIRECTORY), node: node, defaultList: list,
                entries: try tree.entries(of: node.number))
        }
        if node.type != .symlink, node.permissions > 0o777 || !xattrs.isEmpty {
            try retrying("fchmodat") { fchmodat(directory, name, mode_t(node.permissions), 0) }
        }
        try retrying("utimensat") { utimensat(directory, name, Self.times(of: node), AT_SYMLINK_NOFOLLOW) }
        if node.links > 1 {
            try retrying("linkat") { linkat(directory, name, links.descriptor, "\(node.number)", 0) }
            linked.insert(node.number)
        }
        return nil
    }

    private func create(_ node: BootstrapTree.Node, as name: EntryName, in parent: File) throws {
        let mode = mode_t(node.permissions & 0o777)
        func special(_ type: mode_t) throws(SystemError) {
            try retrying("mknodat") { mknodat(parent.descriptor, name, type | mode, dev_t(node.device?.encoded ?? 0)) }
        }
        switch node.type {
        case .regular:
            let file: File = try parent.openEntry(name, flags: O_WRONLY | O_CREAT | O_EXCL, mode: mode)
            guard node.size > 0 else { return }
            // Before the size, so that the file is never one of zeros.
            try file.setAttribute(named: Self.metacopy, [])
            try file.truncate(to: node.size)
        case .directory: try retrying("mkdirat") { mkdirat(parent.descriptor, name, mode) }
        case .symlink:
            let target: [UInt8] = try tree.target(ofLink: node.number)
            guard !target.isEmpty, !target.contains(0) else { throw SystemError(EINVAL, "symlinkat") }
            try retrying("symlinkat") { symlinkat(target.map { CChar(bitPattern: $0) } + [0], parent.descriptor, name) }
        case .characterDevice: try special(S_IFCHR)
        case .blockDevice: try special(S_IFBLK)
        case .fifo: try special(S_IFIFO)
        case .socket: try special(S_IFSOCK)
        }
    }

    /// Sets what the entries of a directory would have inherited or changed.
    private mutating func finish(_ level: Level) throws(SystemError) {
        let directory: File = level.directory
        if let list = level.defaultList { try directory.setAttribute(list.name, list.value, of: Self.itself) }
        let status: stat = try directory.status()
        if status.st_mode & 0o7777 != mode_t(level.node.permissions) {
            try retrying("fchmod") { fchmod(directory.descriptor, mode_t(level.node.permissions)) }
        }
        try retrying("futimens") { futimens(directory.descriptor, Self.times(of: level.node)) }
        bytes += UInt64(status.st_blocks) * 512
    }

    private static func times(of node: BootstrapTree.Node) -> [timespec] {
        let time = timespec(tv_sec: Int(truncatingIfNeeded: node.seconds), tv_nsec: Int(node.nanoseconds))
        return [time, time]
    }
}
