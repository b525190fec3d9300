import ChunkCore
import Glibc
import ImageFormat
import LinuxSystem
import ReadInterception
import Synchronization

/// Overlays that chunkgate mounts when their paths are used, and only for a while. One shows an image that containers
/// use layer by layer. Thread-safe.
final class ImageViews: Sendable {
    /// Mounts the layers among these snapshots.
    typealias Preparation = @Sendable ([UInt64]) throws(StoreError) -> Void

    private struct State {
        /// By the file system of a layer: its snapshot and those below, nearest first.
        var stacks: [Digest: [UInt64]] = [:]
        /// By snapshot: the last use of its view.
        var mounted: [UInt64: Monotonic] = [:]
    }

    private static let idleMilliseconds: Int = 60_000

    private let store: Store
    private let mounts: ImageMounts
    private let links: LayerLinks
    private let log: GateLog
    private let root: String
    private let state: Mutex<State> = Mutex(State())
    /// Whether lookups are answered; nil before the first attempt.
    private let isServing: Mutex<Bool?> = Mutex(nil)
    /// By snapshot: held during a mount or an unmount. Unmounting a writable overlay syncs its file system.
    private let changing = KeyLocks<UInt64>()
    /// Lookups by name, since a view waits for its layers.
    private let jobs = SerialQueues<String>("view-jobs", threads: 64, capacity: 256)

    init(_ store: Store, mounts: ImageMounts, log: GateLog) {
        self.store = store
        self.mounts = mounts
        self.log = log
        links = LayerLinks(store.directory)
        root = store.directory.views
    }

    /// Removes the views of an earlier process, and makes the empty directories of BuildKit's overlays.
    func load() {
        detachAll()
        tolerating("cannot create the directory of views") {
            // overlayfs cannot clear such a work directory, and mounts read-only (docs/internals/kernel.md, law 36). A
            // program that takes the options for a part of the path finds an empty directory too.
            for path in ["work/work/a/b/c", "empty", "empty,xino=on,upperdir=\(root)/upper,workdir=\(root)/work"] {
                var parent = root
                for name in ("/" + path).split(separator: "/", omittingEmptySubsequences: false) {
                    parent += "/" + name
                    try Directory.create(parent, mode: 0o700)
                }
            }
            // It comes last, since no overlay may ever write to it.
            try Directory.create(root + "/upper", mode: 0o755)
        }
    }

    /// Begins to answer lookups, unless it has, or this node cannot.
    func begin(_ prepare: @escaping Preparation) {
        isServing.withLock { isServing in
            if isServing == true { return }
            do throws(SystemError) {
                for name in ["", "/images"] { try Directory.create(root + name, mode: 0o700) }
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
        }
    }

    /// Takes a layer as a possible top of an image.
    func note(_ layer: GateProtocol.SnapshotLayer) {
        state.withLock { $0.stacks[LayerLinks.image(for: layer)] = [layer.id] + layer.below }
    }

    // MARK: Mounting

    /// The top snapshot of the image with this name, once its view is mounted.
    private func show(_ name: String, _ prepare: Preparation) throws(SystemError) -> UInt64? {
        guard let lowers: [UInt64] = Digest(hex: name).flatMap(snapshots(ofImage:)), let id = lowers.first else {
            return nil
        }
        if state.withLock({ $0.mounted[id] != nil && $0.mounted.updateValue(.now, forKey: id) != nil }) { return id }
        do throws(StoreError) {
            try prepare(lowers)
            try attempt("mount a view") { () throws(SystemError) in
                try changing.withLocks([id]) { () throws(SystemError) in
                    // An unmount that failed has left it.
                    if !Mount.isMountPoint(place(id)) { try mount(id, above: lowers) }
                    state.withLock { $0.mounted[id] = .now }
                }
            }
        } catch {
            log.log(.warning, "an image's files cannot be shown", ["image": name, "error": "\(error)"])
            throw SystemError(EIO, "mount a view")
        }
        return id
    }

    private func snapshots(ofImage manifest: Digest) -> [UInt64]? {
        let tops: Set<Digest> = store.pulls.table.withLock { table in
            table[manifest]?.last.map { table.fileSystems(of: $0.chain) } ?? []
        }
        return state.withLock { state in tops.sorted().compactMap { state.stacks[$0] }.first }
    }

    private func place(_ id: UInt64) -> String { "\(root)/\(id)/\(LayerTree.directoryName)" }

    private func mount(_ id: UInt64, above lowers: [UInt64]) throws(SystemError) {
        let base: String = "\(root)/\(id)"
        for path in [base, place(id)] { try Directory.create(path, mode: 0o700) }
        // Unpacked layers keep their inode numbers only beside an upper directory. Its absolute path also marks the
        // overlay as ours for `LayerLinks`.
        for name in ["upper", "work"] { try Directory.create("\(base)/\(name)", mode: 0o755) }
        let layers = "lowerdir=" + links.lowerDirectories(of: GateProtocol.Stack(lowers: lowers))
        let options = ["index=off", "xino=on", "upperdir=\(base)/upper", "workdir=\(base)/work"]
        let padding = mounts.padding(below: lowers.compactMap(links.image))
        let padded = (0..<padding.needed).reduce(layers) { $0 + ":\(EmptyFileSystems.name)/\($1)" }
        // The options must fit into one page.
        let fits = (options + [padded]).joined(separator: ",").utf8.count < 4096
        try Mount.overlay(
            options + [fits ? padded : layers], isWritable: false, relativeTo: store.directory.root, at: place(id))
    }

    // MARK: Removing

    func forget(_ image: Digest, of id: UInt64) {
        state.withLock { $0.stacks[image] = nil }
        if state.withLock({ $0.mounted[id] != nil }) { unmount(id, lazily: true) }
    }

    /// Unmounts the views that are not in use, and whose paths were not used for a while unless `isUrgent`.
    func unmountIdle(isUrgent: Bool = false) {
        let expired: Monotonic = .now.subtracting(milliseconds: isUrgent ? 0 : Self.idleMilliseconds)
        for id in state.withLock({ $0.mounted.filter { $0.value < expired }.keys }) {
            unmount(id, lazily: false, unlessUsedAfter: expired)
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
