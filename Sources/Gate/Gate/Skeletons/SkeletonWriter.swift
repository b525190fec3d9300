import ChunkCore
import Glibc
import ImageFormat
import LinuxSystem
import Synchronization

/// Writes the tree of a bootstrap into a directory, without the data of its files.
///
/// The names are a tenant's, so each call names one new entry of an open directory, and no link is followed. An entry that
/// the file system cannot hold exactly is left out: an overlay then finds it in the layer itself. So are whiteouts and
/// the marks of opaque directories, which would hide that layer.
final class SkeletonWriter: Sendable {
    struct Outcome {
        /// The bytes that the directories take.
        var bytes: UInt64 = 0
        var omitted: UInt64 = 0
        /// The files that the draft had created.
        var drafted: UInt64 = 0
        var firstRefusal: SystemError?
    }

    /// A directory that exists, and has no entries yet but those of a draft.
    private struct Empty {
        let parent: File
        let name: EntryName
        let node: BootstrapTree.Node
        let defaultList: FileTree.Xattr?
        /// What a draft has created in it.
        let drafted: [[UInt8]: SkeletonDraft.Item]
    }

    /// The draft has something that cannot become part of the skeleton.
    struct UnusableDraft: Error {}

    private struct State {
        /// The newest is taken first, so that few parents are open.
        var waiting: [Empty] = []
        var filling: Int = 0
        var failure: (any Error)?
        var outcome = Outcome()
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
    static let batch: Int = 512
    /// A container waits for this work, which is all in the kernel, while the download of its image competes for the CPUs.
    private static let maxThreads: Int = 16
    /// Waiting directories from which further threads are worth their start.
    private static let crowd: Int = 16

    private let tree: BootstrapTree
    /// Has another name for each inode with several, by its number, until the end.
    private let links: File
    private let draft: SkeletonDraft.Content
    private let mayContinue: @Sendable () throws -> Void
    private let linked: Mutex<Set<UInt64>> = Mutex([])
    private let count = Atomic(0)
    private let state = Monitor(State())
    private static let user: uid_t = geteuid()
    private static let group: gid_t = getegid()

    /// - Parameters:
    ///   - links: an empty directory on the same file system.
    ///   - draft: what the target has already.
    init(
        _ tree: BootstrapTree, links: File, draft: SkeletonDraft.Content = .init(),
        mayContinue: @escaping @Sendable () throws -> Void
    ) {
        self.tree = tree
        self.links = links
        self.draft = draft
        self.mayContinue = mayContinue
    }

    /// Creates a directory whose entries inherit neither a group nor an access list.
    static func makeRoot(_ path: String) throws(SystemError) -> File {
        try Directory.create(path, mode: 0o755)
        try Directory.give(path, uid: user, gid: group)
        let root: File = try Directory.open(path)
        try retrying("fchmod") { fchmod(root.descriptor, 0o755) }
        try? root.setAttribute(defaultListName, [], of: itself)
        return root
    }

    /// Writes what is in a directory of the tree into one from `makeRoot`. The calling thread's umask must be 0.
    func write(_ root: UInt64, into target: File) throws -> Outcome {
        try fill(target, from: root, drafted: draft.directories[0])
        var helpers: [Thread] = []
        while fillNext() {
            guard helpers.isEmpty, state.withLock({ $0.waiting.count >= Self.crowd }) else { continue }
            helpers = (1..<Self.maxThreads).compactMap { _ in
                try? Thread.start("skeleton") { [self] in while fillNext() {} }
            }
        }
        for helper in helpers { helper.join() }
        if let failure: any Error = state.withLock({ $0.failure }) { throw failure }
        for number in linked.withLock({ $0 }) {
            try retrying("unlinkat") { unlinkat(links.descriptor, "\(number)", 0) }
        }
        return state.withLock { $0.outcome }
    }

    /// Waits for an empty directory, and fills it. False when none is left, or after a failure.
    private func fillNext() -> Bool {
        let taken: [Empty]? = state.wait { state in
            guard state.failure == nil else { return [] }
            guard let next: Empty = state.waiting.popLast() else { return state.filling == 0 ? [] : nil }
            state.filling += 1
            return [next]
        }
        guard let next: Empty = taken?.first else { return false }
        defer { state.update { $0.filling -= 1 } }
        do {
            let directory: File = try next.parent.openEntry(next.name, flags: O_RDONLY | O_DIRECTORY)
            try fill(directory, from: next.node.number, drafted: next.drafted)
            try finish(directory, next)
        } catch { state.withLock { $0.failure = $0.failure ?? error } }
        return true
    }

    private func fill(_ directory: File, from number: UInt64, drafted: [[UInt8]: SkeletonDraft.Item]) throws {
        var (found, kept): (Int, UInt64) = (0, 0)
        for entry in try tree.entries(of: number) {
            if count.add(1, ordering: .relaxed).oldValue % Self.batch == 0 { try mayContinue() }
            let name: EntryName = entry.name.map { CChar(bitPattern: $0) } + [0]
            let node: BootstrapTree.Node = try tree.node(entry.node)
            var below: [[UInt8]: SkeletonDraft.Item]?
            if let item: SkeletonDraft.Item = drafted[entry.name] {
                found += 1
                switch item {
                case .file(let stub):
                    if stub == SkeletonDraft.Stub(node), try tree.attributes(of: node.number).isEmpty {
                        kept += 1
                        continue
                    }
                    try retrying("unlinkat") { unlinkat(directory.descriptor, name, 0) }
                case .directory(let position):
                    guard node.type == .directory else { throw UnusableDraft() }
                    below = draft.directories[position]
                }
            }
            do {
                if node.type == .characterDevice, node.device?.encoded == 0 { continue }
                if node.type == .directory || node.links < 2 {
                    try add(node, as: name, in: directory, drafted: below)
                } else {
                    try link(node, as: name, in: directory)
                }
            } catch let error as SystemError where Self.isRefusal(error) {
                let flags: Int32 = node.type == .directory ? AT_REMOVEDIR : 0
                if unlinkat(directory.descriptor, name, flags) != 0, errno != ENOENT { throw error }
                state.withLock { state in
                    state.outcome.omitted += 1
                    state.outcome.firstRefusal = state.outcome.firstRefusal ?? error
                }
            }
        }
        guard found == drafted.count else { throw UnusableDraft() }
        if kept > 0 { state.withLock { $0.outcome.drafted += kept } }
    }

    /// ext4 reports attributes that do not fit into one block as ENOSPC.
    private static func isRefusal(_ error: SystemError) -> Bool {
        refusals.contains(error.errno) || (error.errno == ENOSPC && error.call == "lsetxattr")
    }

    /// Adds one of several names of an inode.
    private func link(_ node: BootstrapTree.Node, as name: EntryName, in parent: File) throws {
        try linked.withLock { linked in
            if linked.contains(node.number) {
                try retrying("linkat") { linkat(links.descriptor, "\(node.number)", parent.descriptor, name, 0) }
            } else {
                try add(node, as: name, in: parent)
                try retrying("linkat") { linkat(parent.descriptor, name, links.descriptor, "\(node.number)", 0) }
                linked.insert(node.number)
            }
        }
    }

    /// - Parameter drafted: the entries of a directory that exists already.
    private func add(
        _ node: BootstrapTree.Node, as name: EntryName, in parent: File, drafted: [[UInt8]: SkeletonDraft.Item]? = nil
    ) throws {
        let directory: Int32 = parent.descriptor
        // chown(2) would leave such a file to root.
        guard node.uid != .max, node.gid != .max else { throw SystemError(EINVAL, "chown", "an ID of -1") }
        let xattrs = try tree.attributes(of: node.number).filter { !$0.name.starts(with: Self.overlayPrefix) }
        let file: File? = drafted == nil ? try create(node, as: name, in: parent) : nil
        // In this order, since a change of the owner removes capabilities and the set-user-ID bit.
        if node.uid != Self.user || node.gid != Self.group {
            try retrying("fchownat") { fchownat(directory, name, node.uid, node.gid, AT_SYMLINK_NOFOLLOW) }
        }
        for xattr in xattrs { try parent.setAttribute(xattr.name, xattr.value, of: name) }
        if node.type == .directory {
            // The entries would inherit it. It was set only to see that it can be.
            let list: FileTree.Xattr? = xattrs.first { $0.name == Self.defaultListName }
            if list != nil { try parent.setAttribute(Self.defaultListName, [], of: name) }
            let empty = Empty(parent: parent, name: name, node: node, defaultList: list, drafted: drafted ?? [:])
            return state.update { $0.waiting.append(empty) }
        }
        if node.type != .symlink, node.permissions > 0o777 || !xattrs.isEmpty {
            try retrying("fchmodat") { fchmodat(directory, name, mode_t(node.permissions), 0) }
        }
        // A descriptor saves a lookup of the name.
        try retrying("utimensat") {
            file.map { futimens($0.descriptor, Self.times(of: node)) }
                ?? utimensat(directory, name, Self.times(of: node), AT_SYMLINK_NOFOLLOW)
        }
        withExtendedLifetime(file) {}
    }

    /// Returns a regular file, still open.
    private func create(_ node: BootstrapTree.Node, as name: EntryName, in parent: File) throws -> File? {
        let mode = mode_t(node.permissions & 0o777)
        func special(_ type: mode_t) throws(SystemError) {
            try retrying("mknodat") { mknodat(parent.descriptor, name, type | mode, dev_t(node.device?.encoded ?? 0)) }
        }
        switch node.type {
        case .regular: return try Self.createFile(name, in: parent, mode: mode, size: node.size)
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
        return nil
    }

    private static func createFile(
        _ name: EntryName, in parent: File, mode: mode_t, size: UInt64
    ) throws(SystemError) -> File {
        let file: File = try parent.openEntry(name, flags: O_WRONLY | O_CREAT | O_EXCL, mode: mode)
        guard size > 0 else { return file }
        // Before the size, so that the file is never one of zeros.
        try file.setAttribute(named: metacopy, [])
        try file.truncate(to: size)
        return file
    }

    /// Creates a file of a draft.
    static func create(_ stub: SkeletonDraft.Stub, as name: EntryName, in parent: File) throws(SystemError) {
        let wanted: FileTree.Attributes = stub.attributes
        let file: File = try createFile(name, in: parent, mode: mode_t(wanted.permissions), size: stub.size)
        if wanted.uid != user || wanted.gid != group {
            try retrying("fchown") { fchown(file.descriptor, wanted.uid, wanted.gid) }
        }
        let time = timespec(tv_sec: Int(truncatingIfNeeded: wanted.seconds), tv_nsec: Int(wanted.nanoseconds))
        try retrying("futimens") { futimens(file.descriptor, [time, time]) }
        withExtendedLifetime(file) {}
    }

    /// Sets what the entries of a directory would have inherited or changed.
    private func finish(_ directory: File, _ entry: Empty) throws(SystemError) {
        if let list = entry.defaultList { try directory.setAttribute(list.name, list.value, of: Self.itself) }
        let status: stat = try directory.status()
        if status.st_mode & 0o7777 != mode_t(entry.node.permissions) {
            try retrying("fchmod") { fchmod(directory.descriptor, mode_t(entry.node.permissions)) }
        }
        try retrying("futimens") { futimens(directory.descriptor, Self.times(of: entry.node)) }
        state.withLock { $0.outcome.bytes += UInt64(status.st_blocks) * 512 }
    }

    private static func times(of node: BootstrapTree.Node) -> [timespec] {
        let time = timespec(tv_sec: Int(truncatingIfNeeded: node.seconds), tv_nsec: Int(node.nanoseconds))
        return [time, time]
    }
}
