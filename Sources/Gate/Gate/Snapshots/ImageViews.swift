import ChunkModel
import Glibc
import ImageFormat
import LinuxSystem
import PreContent
import Synchronization

/// The files of an image that containers use layer by layer, at the one path that chunkd reports for it:
/// docs/internals/formats/snapshots.md, "Views of images". An overlay is mounted when that path is used, and only for a while.
///
/// The caller holds `ImageAdmin.turn`, unless a call says otherwise.
final class ImageViews: Sendable {
    private struct State {
        /// By the file system of a layer: its snapshot and those below, nearest first.
        var stacks: [Digest: [UInt64]] = [:]
        /// By snapshot: the last use of its view.
        var mounted: [UInt64: Monotonic] = [:]
        var hasBegun: Bool = false
    }

    private static let idleMilliseconds: Int = 60_000

    private let images: ImageAdmin
    private let links: LayerLinks
    private let log: GateLog
    private let root: String
    private let state: Mutex<State> = Mutex(State())

    init(_ images: ImageAdmin, log: GateLog) {
        (self.images, self.log) = (images, log)
        (links, root) = (LayerLinks(images.store.directory), images.store.directory.views)
    }

    /// Takes a layer as a possible top of an image. `mount` mounts layers, and is called with the turn.
    func note(
        _ layer: GateProtocol.SnapshotLayer, mount: @escaping @Sendable ([UInt64]) throws(StoreError) -> Void
    ) {
        let hasBegun: Bool = state.withLock { state in
            state.stacks[LayerLinks.image(for: layer)] = [layer.id] + layer.below
            defer { state.hasBegun = true }
            return state.hasBegun
        }
        guard !hasBegun else { return }
        do throws(SystemError) {
            for path in [root, root + "/empty", root + "/images"] { try Directory.create(path, mode: 0o700) }
            let directory = try LinkDirectory(at: root + "/images", source: "chunkd-views")
            try Thread.start("views") { [self] in
                directory.serve { name throws(SystemError) in try show(name, mount) }
            }.detach()
        } catch { log.log(.info, "images of containers have no files at their mountPath", ["error": "\(error)"]) }
    }

    /// The snapshot whose view shows an image. It takes the turn itself.
    private func show(_ name: String, _ mount: ([UInt64]) throws(StoreError) -> Void) throws(SystemError) -> UInt64? {
        try images.turn.withLock { isStopping throws(SystemError) in
            guard !isStopping, let ids: [UInt64] = Digest(hex: name).flatMap(stack) else { return nil }
            if state.withLock({ $0.mounted[ids[0]] == nil }) {
                do throws(StoreError) {
                    try mount(ids.filter { links.image(of: $0) != nil })
                    try attempt("mount a view") { () throws(SystemError) in try mountOverlay(ids) }
                } catch {
                    log.log(.warning, "an image's files cannot be shown", ["image": name, "error": "\(error)"])
                    throw SystemError(EIO, "mount a view")
                }
            }
            state.withLock { $0.mounted[ids[0]] = .now }
            return ids[0]
        }
    }

    private func stack(of manifest: Digest) -> [UInt64]? {
        let tops: Set<Digest> = images.store.pulls.table.withLock { table in
            table[manifest]?.last.map { table.fileSystems(of: $0.chain) } ?? []
        }
        return state.withLock { state in tops.sorted().compactMap { state.stacks[$0] }.first }
    }

    private func place(_ id: UInt64) -> String { "\(root)/\(id)/\(LayerTree.directoryName)" }

    private func mountOverlay(_ ids: [UInt64]) throws(SystemError) {
        let target: String = place(ids[0])
        for path in ["\(root)/\(ids[0])", target] { try Directory.create(path, mode: 0o700) }
        // An overlay needs two directories. The absolute path also marks it as ours for `LayerLinks`.
        let lower: [String] =
            ids.map { "\(links.image(of: $0) == nil ? "snapshots" : "lower")/\($0)/\(LayerTree.directoryName)" }
            + [root + "/empty"]
        try Mount.readOnlyOverlay(of: lower, relativeTo: images.store.directory.root, at: target)
    }

    // MARK: Removing

    func forget(_ image: Digest, of id: UInt64) {
        state.withLock { $0.stacks[image] = nil }
        if state.withLock({ $0.mounted[id] != nil }) { unmount(id, lazily: true) }
    }

    /// Unmounts the views in which no file is open, and whose paths were not used for a while unless `isUrgent`.
    func unmountIdle(isUrgent: Bool = false) {
        let expired: Monotonic = .now.subtracting(milliseconds: Self.idleMilliseconds)
        for (id, use) in state.withLock({ $0.mounted }) where isUrgent || use < expired { unmount(id, lazily: false) }
    }

    /// Detaches all views, also those of an earlier process. Open files stay readable. It needs no turn before the first
    /// request, or when this process is about to end.
    func detachAll() {
        while (try? Mount.unmount(root + "/images", lazily: true)) != nil {}
        for id in ((try? Directory.names(root)) ?? []).compactMap({ UInt64($0) }) { unmount(id, lazily: true) }
    }

    private func unmount(_ id: UInt64, lazily: Bool) {
        let target: String = place(id)
        if Mount.isMountPoint(target) {
            let done: Void? = try? Thread.aside { () throws(SystemError) in try Mount.unmount(target, lazily: lazily) }
            guard done != nil else { return }
        }
        state.withLock { $0.mounted[id] = nil }
        try? Directory.removeFlat("\(root)/\(id)")
    }
}
