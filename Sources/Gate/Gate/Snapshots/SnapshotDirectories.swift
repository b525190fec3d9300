import ChunkCore
import Glibc
import LinuxSystem

/// Takes the answer to one request of chunksnap. Called once, by any thread.
typealias SnapshotAnswer = @Sendable (GateProtocol.Event) -> Void

/// The directories of container snapshots: `<root>/snapshots/<id>/{fs,work}`. They belong to root, and containers write
/// into them through overlay file systems. chunksnap is not root, so chunkgate makes and removes them for it.
///
/// One thread makes, removes and lists them, a few measure and seal them, and one deletes removed ones.
final class SnapshotDirectories: Sendable {
    private let path: String
    let mapped: MappedLayers
    let trash: SnapshotTrash
    private let store: Store
    private let log: GateLog
    private let engine: any Engine
    private let quick = WorkerPool("snapshots", threads: 1...1, capacity: 256)
    /// Measurements may take minutes, so a snapshot gets one thread. When 64 wait, further ones get EAGAIN.
    private let slow = SerialQueues<UInt64>("usage", threads: 4, capacity: 64)

    /// A disk that cannot be written or read is no error here: only the requests that need it fail.
    init(store: Store, counters: GateCounters, log: GateLog, engine: any Engine) {
        self.engine = engine
        (self.store, self.log) = (store, log)
        path = store.directory.root + "/snapshots"
        mapped = MappedLayers(store.directory)
        trash = SnapshotTrash(store.directory.root + "/trash", counters: counters, log: log)
        do throws(SystemError) {
            try Directory.create(path, mode: 0o700)
            try Directory.create(store.directory.root + "/trash", mode: 0o700)
            let directory = try opened()
            for name in try Directory.names(path) where name.hasPrefix(Self.unfinished) {
                _ = try trash.take(name, from: directory)
            }
        } catch {
            log.log(.error, "directories of snapshots not prepared", ["path": path, "error": "\(error)"])
        }
    }

    private func opened() throws(SystemError) -> File { try Directory.open(path) }

    private static let unfinished = ".new-"

    func start() throws(SystemError) {
        try quick.start()
        try slow.start()
        try trash.start()
    }

    /// Number of removed trees that are not deleted yet.
    var waitingForDeletion: Int { trash.count }

    // MARK: Requests

    /// Queues a request about snapshots; false when too many wait.
    func take(_ request: GateProtocol.Request, _ answer: @escaping SnapshotAnswer) -> Bool {
        if request == .awaitDeletion { return trash.afterDeletion { answer(.done()) } }
        guard case .snapshotUsage(let id) = request else { return quick.add { [self] in carryOut(request, answer) } }
        if !slow.add(id, { [self] _ in measure(id, answer) }) {
            refuse(answer, SystemError(EAGAIN, "measure snapshot", "\(id): too many pending requests"))
        }
        return true
    }

    private func carryOut(_ request: GateProtocol.Request, _ answer: @escaping SnapshotAnswer) {
        switch request {
        case .makeSnapshot(let id, .snapshot(let model), _) where model == id: seal(id, answer)
        case .makeSnapshot(let id, let like, let namespace):
            attempt(answer) { () throws(SystemError) in
                let (isNew, isShifted) = try make(id, like: like, in: namespace)
                return .reply(
                    errno: isNew ? 0 : UInt32(EEXIST), value: isShifted ? 1 : 0,
                    message: isNew ? "" : "snapshot \(id) already exists")
            }
        case .removeSnapshot(let id):
            attempt(answer) { () throws(SystemError) in
                if let user = try user(of: id) {
                    throw SystemError(EBUSY, "remove snapshot", "\(id) is mounted at \(user)")
                }
                mapped.remove(id)
                let found = try trash.take("\(id)", from: opened())
                return .done(found ? 1 : 0)
            }
        case .mapLayers(let id, let lowers, let namespace, let image):
            attempt(answer) { () throws(SystemError) in
                .done(try mapped.show(GateProtocol.Stack(lowers: lowers, image: image), for: id, in: namespace) ? 1 : 0)
            }
        case .listSnapshots(let after):
            attempt(answer) { () throws(SystemError) in .snapshots(try list(after: after)) }
        default: break
        }
    }

    private func seal(_ id: UInt64, _ answer: @escaping SnapshotAnswer) {
        let seal = SnapshotSeal(directory: "\(path)/\(id)")
        do throws(SystemError) {
            if let value: UInt64 = try seal.read() { return answer(.done(value)) }
            let isQueued: Bool = slow.add(id) { [self] _ in
                attempt(answer) { () throws(SystemError) in .done(try seal.make()) }
            }
            if !isQueued { throw SystemError(EAGAIN, "seal snapshot", "\(id): too many pending requests") }
        } catch { refuse(answer, error) }
    }

    private func measure(_ id: UInt64, _ answer: SnapshotAnswer) {
        attempt(answer) { () throws(SystemError) in
            let usage = try TreeUsage.measure(try Directory.open("\(id)/fs", beneath: opened()))
            return .snapshotUsage(id: id, bytes: usage.bytes, inodes: usage.inodes)
        }
    }

    private func attempt(_ answer: SnapshotAnswer, _ body: () throws(SystemError) -> GateProtocol.Event) {
        do throws(SystemError) { answer(try body()) } catch { refuse(answer, error) }
    }

    private func refuse(_ answer: SnapshotAnswer, _ error: SystemError) {
        // A snapshot that exists already, or is gone, is a normal answer to chunksnap. Any other error is a problem of
        // the node.
        if ![EEXIST, ENOENT].contains(error.errno) {
            log.log(.warning, "snapshot request refused", ["error": "\(error)"])
        }
        answer(.refused(error.errno, "\(error)"))
    }

    /// The mount point of an overlay that uses a snapshot; nil when there is none. A running container may have been
    /// started with another ledger than chunksnap has now. Without this check it would lose its directories.
    private func user(of id: UInt64) throws(SystemError) -> String? {
        try MountEntry.all().first { entry in
            // containerd's own snapshots have the same numbers. It shortens the paths of lower directories, so only their
            // last two parts are compared.
            let options: [Substring] = entry.superOptions.split { ":,=".contains($0) }
            let absolute: [Substring] = options.filter { $0.hasPrefix("/") }
            let isOurs: Bool = absolute.isEmpty || absolute.contains { $0.split(separator: "/").contains("gate") }
            return entry.type == "overlay" && isOurs
                && options.contains { $0 == "\(id)/fs" || $0.hasSuffix("/\(id)/fs") }
        }?.mountPoint
    }

    // MARK: Making and listing

    /// Makes both directories under a temporary name and renames them: after a crash they are complete or not there.
    /// - Returns: whether they are new, and whether `like` has the owners of `namespace` already. containerd changes
    ///   the owners of all files, in a layer of its own, unless it is told that its snapshotter does it.
    private func make(
        _ id: UInt64, like: GateProtocol.SnapshotLike, in namespace: UserNamespace?
    ) throws(SystemError) -> (isNew: Bool, isShifted: Bool) {
        guard id > 0 else { throw SystemError(EINVAL, "make snapshot", "numbers begin at 1") }
        let directory = try opened()
        let model = try attributes(of: like)
        var isShifted = false
        // The owners in an image are as its maker set them, whatever their numbers are.
        if case .snapshot = like, let model { isShifted = namespace?.users.isOutside(model.st_uid) ?? false }
        var there = stat()
        if fstatat(directory.descriptor, "\(id)", &there, AT_SYMLINK_NOFOLLOW) == 0 { return (false, isShifted) }
        var owner = Owner(user: model?.st_uid ?? 0, group: model?.st_gid ?? 0)
        if let namespace, !isShifted { owner = owner.inside(namespace) }
        let temporary = Self.unfinished + "\(id)"
        do throws(SystemError) {
            try retrying("mkdirat", temporary) { mkdirat(directory.descriptor, temporary, 0o700) }
            let made = try Directory.open(temporary, beneath: directory)
            try makeDirectory("fs", in: made, mode: (model?.st_mode ?? 0o755) & 0o7777, owner)
            try makeDirectory("work", in: made, mode: 0o711, Owner(user: 0, group: 0))
            MetacopyMigration.markPlain(made)
            try retrying("renameat", "\(id)") {
                renameat(directory.descriptor, temporary, directory.descriptor, "\(id)")
            }
        } catch {
            _ = try trash.take(temporary, from: directory)
            throw error
        }
        return (true, isShifted)
    }

    private struct Owner {
        var user: UInt32
        var group: UInt32

        /// The owner that has the same number inside a namespace. An owner without a number there is replaced by the
        /// namespace's root, which could not write into the directory otherwise.
        func inside(_ namespace: UserNamespace) -> Owner {
            Owner(
                user: namespace.users.outside(user) ?? namespace.users.root,
                group: namespace.groups.outside(group) ?? namespace.groups.root)
        }
    }

    private func makeDirectory(
        _ name: String, in parent: File, mode: mode_t, _ owner: Owner
    ) throws(SystemError) {
        try retrying("mkdirat", name) { mkdirat(parent.descriptor, name, 0o700) }
        if owner.user != 0 || owner.group != 0 {
            try retrying("fchownat", name) {
                fchownat(parent.descriptor, name, owner.user, owner.group, AT_SYMLINK_NOFOLLOW)
            }
        }
        // The mode is set after the owner, since chown(2) clears set-user-ID bits. mkdir(2) would apply the umask to
        // it.
        try retrying("fchmodat", name) { fchmodat(parent.descriptor, name, mode, 0) }
    }

    private func attributes(of like: GateProtocol.SnapshotLike) throws(SystemError) -> stat? {
        switch like {
        case .none: return nil
        case .snapshot(let id): return try Directory.open("\(id)/fs", beneath: opened()).status()
        case .image(let digest):
            let path = store.directory.mountPoint(digest)
            return try engine.aside { () throws(SystemError) in
                let root = try Directory.open(path)
                guard try root.fileSystem().isOfImage else { throw SystemError(ENOENT, "image mount", path) }
                return try root.status()
            }
        }
    }

    /// The lowest numbers of directories and layers above `after`, ascending.
    private func list(after: UInt64) throws(SystemError) -> [UInt64] {
        let limit = GateProtocol.maxListedSnapshots
        let stream = try DirectoryStream(opened())
        var ids: [UInt64] = try LayerLinks(store.directory).all().filter { $0 > after }
        while let (name, _) = try stream.next() {
            let text = DirectoryStream.text(name)
            guard let id = UInt64(text), id > after, "\(id)" == text else { continue }
            ids.append(id)
            if ids.count >= 2 * limit { ids = Array(ids.sorted().prefix(limit)) }
        }
        return Array(ids.sorted().prefix(limit))
    }
}
