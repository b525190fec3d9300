import ChunkCore
import Glibc
import ImageFormat
import LinuxSystem
import ReadInterception
import Synchronization

/// Overlays that chunkgate mounts when their paths are used, and only for a while: docs/internals/formats/snapshots.md,
/// "Views". One shows an image that containers use layer by layer, or a snapshot of BuildKit. Thread-safe.
final class ImageViews: Sendable {
    /// Mounts the layers of a stack, and waits for their skeletons.
    typealias Preparation = @Sendable (GateProtocol.Stack) throws(StoreError) -> GateProtocol.SkeletonState

    private struct View {
        let id: UInt64
        let stack: GateProtocol.Stack
        /// The directory with `fs` and `work`; nil for an image, which has no use for them.
        var directory: String?
        var isWritable: Bool = false
    }

    private struct State {
        /// By the file system of a layer: its snapshot and those below, nearest first.
        var stacks: [Digest: [UInt64]] = [:]
        /// By snapshot: the last use of its view.
        var mounted: [UInt64: Monotonic] = [:]
    }

    private static let idleMilliseconds: Int = 60_000
    /// containerd holds a lock while it waits for the response to `View`.
    private static let plainMilliseconds: Int = 5000

    private let store: Store
    private let links: LayerLinks
    private let log: GateLog
    private let root: String
    private let state: Mutex<State> = Mutex(State())
    /// Whether lookups are answered; nil before the first attempt.
    private let isServing: Mutex<Bool?> = Mutex(nil)
    /// By snapshot: held during a mount or an unmount. Unmounting a writable overlay syncs its file system.
    private let changing = KeyLocks<UInt64>()
    /// Lookups and unmounts by name, since a view waits for its skeletons.
    private let jobs = SerialQueues<String>("view-jobs", threads: 64, capacity: 256)
    private let plain: PlainLayers

    init(_ store: Store, skeletons: Skeletons, log: GateLog) {
        plain = PlainLayers(skeletons: skeletons)
        self.store = store
        self.log = log
        links = LayerLinks(store.directory)
        root = store.directory.views
    }

    /// Begins to answer lookups, unless it has. False if this node cannot.
    func begin(_ prepare: @escaping Preparation) -> Bool {
        isServing.withLock { isServing in
            if isServing == true { return true }
            do throws(SystemError) {
                // A program that takes the option for a part of the path finds an empty directory too.
                for name in ["", "/images", "/empty", "/empty,xino=off"] {
                    try Directory.create(root + name, mode: 0o700)
                }
                let directory = try LinkDirectory(at: root + "/images", source: "chunkd-views")
                try jobs.start()
                try Thread.start("views") { [self] in
                    directory.serve { name, reply in
                        jobs.add(name) { [self] _ in reply { () throws(SystemError) in try show(name, prepare) } }
                    }
                }.detach()
                isServing = true
            } catch {
                if isServing == nil {
                    log.log(.info, "no views: images have no files at their mountPath", ["error": "\(error)"])
                }
                isServing = false
            }
            return isServing == true
        }
    }

    /// Takes a layer as a possible top of an image.
    func note(_ layer: GateProtocol.SnapshotLayer) {
        state.withLock { $0.stacks[LayerLinks.image(for: layer)] = [layer.id] + layer.below }
    }

    /// Stores a `showSnapshot` request with its snapshot, since BuildKit keeps the path for longer than a worker lives.
    func record(_ request: GateProtocol.Request, for id: UInt64) throws(SystemError) {
        let path: String = directory(of: id) + "/view"
        let frame: [UInt8] = GateProtocol.encode(request, number: 0)
        guard (try? StoreFiles.read(path, limit: GateProtocol.maxFrameSize)) != frame else { return }
        try File(path: path, flags: O_WRONLY | O_CREAT | O_TRUNC | O_NOFOLLOW).writeAll(frame, at: 0)
    }

    func isMounted(_ id: UInt64) -> Bool { state.withLock { $0.mounted[id] != nil } }

    // MARK: Plain overlays

    /// Calls `answer`, on any thread, with whether BuildKit can mount the lower directories of a snapshot by itself.
    func checkPlain(_ id: UInt64, _ prepare: @escaping Preparation, _ answer: @escaping @Sendable (Bool) -> Void) {
        let outcome = Monitor<Bool?>(nil)
        let deadline: Monotonic = .now.adding(milliseconds: Self.plainMilliseconds)
        let isQueued: Bool =
            jobs.add("plain \(id)") { [self] _ in
                let isPlain: Bool = view(ofSnapshot: id).map { makePlain(below: $0, prepare) } ?? false
                outcome.update { $0 = isPlain }
            } && jobs.add("answer \(id)") { _ in answer(outcome.wait(until: deadline) { $0 } ?? false) }
        if !isQueued { answer(false) }
    }

    private func makePlain(below view: View, _ prepare: @escaping Preparation) -> Bool {
        var lowers: [PlainLayers.Lower] = view.stack.lowers.map { id in
            guard links.image(of: id) == nil else { return .mounted(.layer(id)) }
            return .directory(directory(of: id) + "/fs") { [self] body in
                // Running containers may be using what other clients have committed.
                guard let own: View = self.view(ofSnapshot: id), own.isWritable else {
                    throw SystemError(EOPNOTSUPP, "change snapshot \(id)", "it is not a step of BuildKit")
                }
                try ensureMounted(own, prepare)
                defer { unmountUnused([id]) }
                try body(place(id))
            }
        }
        if let image: Digest = view.stack.image { lowers.append(.mounted(.image(image))) }
        do {
            _ = try prepare(view.stack)
            try plain.require(lowers)
            return true
        } catch {
            log.log(.info, "BuildKit has to compare whole trees", ["snapshot": "\(view.id)", "reason": "\(error)"])
            return false
        }
    }

    /// The lower snapshots of BuildKit's read-only snapshots, which it may mount at any time and without notice.
    func lowersOfReadOnlySnapshots() -> Set<UInt64> {
        let names: [String] =
            tolerating("cannot list snapshots") { try StoreFiles.names(in: store.directory.root + "/snapshots") } ?? []
        let views: [View] = names.compactMap { UInt64($0).flatMap(view(ofSnapshot:)) }
        return Set(views.filter { !$0.isWritable }.flatMap(\.stack.lowers))
    }

    // MARK: Mounting

    /// The snapshot whose view has a name.
    private func show(_ name: String, _ prepare: @escaping Preparation) throws(SystemError) -> UInt64? {
        guard let view: View = Digest(hex: name).map(view(ofImage:)) ?? UInt64(name).flatMap(view(ofSnapshot:)) else {
            return nil
        }
        // Now, since the parent cannot change safely once it is below this overlay.
        if view.isWritable, !isMounted(view.id) { _ = makePlain(below: view, prepare) }
        do throws(StoreError) { try ensureMounted(view, prepare) } catch {
            log.log(.warning, "an image's files cannot be shown", ["image": name, "error": "\(error)"])
            throw SystemError(EIO, "mount a view")
        }
        return view.id
    }

    private func ensureMounted(_ view: View, _ prepare: Preparation) throws(StoreError) {
        if state.withLock({ $0.mounted[view.id] != nil && $0.mounted.updateValue(.now, forKey: view.id) != nil }) {
            return
        }
        // A parent that was just committed is still the upper directory of its own view.
        unmountUnused(view.stack.lowers.filter { isMounted($0) && links.image(of: $0) == nil })
        let skeletons: GateProtocol.SkeletonState = try prepare(view.stack)
        try attempt("mount a view") { () throws(SystemError) in
            // A lower snapshot may still be the upper directory of a view that is being unmounted.
            try changing.withLocks(Set(view.stack.lowers + [view.id])) { () throws(SystemError) in
                // An unmount that failed has left it.
                if !Mount.isMountPoint(place(view.id)) { try mount(view, skeletons) }
                state.withLock { $0.mounted[view.id] = .now }
            }
        }
    }

    private func view(ofImage manifest: Digest) -> View? {
        let tops: Set<Digest> = store.pulls.table.withLock { table in
            table[manifest]?.last.map { table.fileSystems(of: $0.chain) } ?? []
        }
        let ids: [UInt64]? = state.withLock { state in tops.sorted().compactMap { state.stacks[$0] }.first }
        return ids.map { View(id: $0[0], stack: GateProtocol.Stack(lowers: $0)) }
    }

    private func view(ofSnapshot id: UInt64) -> View? {
        let request: GateProtocol.Request? = tolerating("cannot read the record of a view", mayBeMissing: true) {
            let frame: [UInt8] = try StoreFiles.read(directory(of: id) + "/view", limit: GateProtocol.maxFrameSize)
            return try GateProtocol.decodeRequest(frame).request
        }
        guard case .showSnapshot(id, let stack, let isWritable)? = request else { return nil }
        return View(id: id, stack: stack, directory: directory(of: id), isWritable: isWritable)
    }

    private func directory(of id: UInt64) -> String { "\(store.directory.root)/snapshots/\(id)" }
    private func place(_ id: UInt64) -> String { "\(root)/\(id)/\(LayerTree.directoryName)" }

    private func mount(_ view: View, _ skeletons: GateProtocol.SkeletonState) throws(SystemError) {
        let base: String = "\(root)/\(view.id)"
        for path in [base, place(view.id)] { try Directory.create(path, mode: 0o700) }
        // Only the file system of an upper directory keeps its inode numbers. The absolute path also marks the overlay as
        // ours for `LayerLinks`.
        let upper: String = view.directory.map { $0 + "/fs" } ?? base + "/upper"
        let work: String = (view.directory ?? base) + "/work"
        if view.directory == nil { for path in [upper, work] { try Directory.create(path, mode: 0o755) } }
        var lowers: [String] = []
        func add(_ path: String, below name: SkeletonName) {
            lowers += skeletons == .ready ? ["lower/\(name)", path] : [path]
        }
        for id in view.stack.lowers {
            if links.image(of: id) == nil {
                lowers.append("snapshots/\(id)/fs")
            } else {
                add("lower/\(id)/\(LayerTree.directoryName)", below: .layer(id))
            }
        }
        if let image: Digest = view.stack.image { add("images/\(image.hex)/mnt", below: .image(image)) }
        let paths: [String] = ["upperdir=" + upper, "workdir=" + work, "lowerdir=" + lowers.joined(separator: ":")]
        do throws(SystemError) {
            try Mount.overlay(
                ["index=off"] + skeletons.overlayOptions + paths, isWritable: view.isWritable,
                relativeTo: store.directory.root, at: place(view.id))
        } catch  where error.errno == E2BIG && skeletons == .ready { try mount(view, .missing) }
    }

    // MARK: Removing

    func forget(_ image: Digest, of id: UInt64) {
        state.withLock { $0.stacks[image] = nil }
        if isMounted(id) { unmount(id, lazily: true) }
    }

    /// Unmounts a view unless it is in use, and then calls `resume` on another thread. False when too many wait.
    func afterUnmount(of id: UInt64, _ resume: @escaping @Sendable () -> Void) -> Bool {
        jobs.add("\(id)") { [self] _ in
            unmountUnused([id])
            resume()
        }
    }

    /// Unmounts the views that are not in use, and whose paths were not used for a while unless `isUrgent`.
    func unmountIdle(isUrgent: Bool = false) {
        let expired: Monotonic = .now.subtracting(milliseconds: isUrgent ? 0 : Self.idleMilliseconds)
        unmountUnused(state.withLock { $0.mounted.filter { $0.value < expired }.map(\.key) }, since: expired)
    }

    /// A snapshot's view stays while it is bound elsewhere, since the next lookup would mount a second overlay on its
    /// upper directory.
    private func unmountUnused(_ ids: [UInt64], since: Monotonic = .now) {
        guard !ids.isEmpty, let table = tolerating("cannot read the mount table", { try MountEntry.all() }) else {
            return
        }
        for id in ids {
            let device: String? = table.first { $0.mountPoint == place(id) }?.device
            let isBound: Bool = table.contains { $0.device == device && !$0.mountPoint.hasSuffix("/views/\(id)/fs") }
            if !isBound || links.image(of: id) != nil { unmount(id, lazily: false, unlessUsedAfter: since) }
        }
    }

    /// Detaches all views, also those of an earlier process. Open files and bind mounts stay usable. Only for the time
    /// before the first request, or when this process is about to end.
    func detachAll() {
        while (try? Mount.unmount(root + "/images", lazily: true)) != nil {}
        let names: [String] = tolerating("cannot list the views") { try StoreFiles.names(in: root) } ?? []
        for id in names.compactMap({ UInt64($0) }) { unmount(id, lazily: true) }
    }

    private func unmount(_ id: UInt64, lazily: Bool, unlessUsedAfter limit: Monotonic? = nil) {
        changing.withLocks([id]) {
            let target: String = place(id)
            // From now on, a lookup waits for the outcome.
            let lastUse: Monotonic? = state.withLock { $0.mounted.removeValue(forKey: id) }
            if let limit, let lastUse, limit < lastUse { return state.withLock { $0.mounted[id] = lastUse } }
            if Mount.isMountPoint(target) {
                let done: Void? = tolerating("cannot unmount a view", expecting: [EBUSY]) {
                    try Thread.aside { () throws(SystemError) in try Mount.unmount(target, lazily: lazily) }
                }
                guard done != nil else { return state.withLock { $0.mounted[id] = lastUse } }
            }
            // Without its mount point, the overlay also leaves other mount namespaces.
            rmdir(target)
            try? Directory.removeFlat("\(root)/\(id)/work")
            try? Directory.removeFlat("\(root)/\(id)")
        }
    }
}
