internal import Glibc
internal import LinuxSystem
internal import NodePlan

/// Copies of layers that wait beside their originals, so that adoption only has to rename them:
/// docs/internals/formats/node.md, "Adoption". Paths are the node's. All methods block.
struct AdvanceCopies: Sendable {
    struct Layer: Sendable {
        /// Of its `fs`.
        let path: String
        let size: DiskBudget.Amount
    }

    let files: NodeFiles

    private static let draft: String = ".part"
    private static let complete: String = ".copy"
    /// Between two syncs. An interrupted installer loses the copies since the last one.
    private static let batchMilliseconds: Int = 5000

    func has(_ path: String) -> Bool { files.exists(path + Self.complete) }

    /// Copies the layers in their order, if they fit together.
    /// - Parameter room: is asked before each layer, since pods write meanwhile.
    func make(_ layers: [Layer], in root: String, room: () throws -> DiskBudget) throws {
        guard let lock: File = try lock(root) else { throw InstallError("another installer is copying them") }
        defer { withExtendedLifetime(lock) {} }
        for layer in layers { try files.remove(layer.path + Self.draft) }
        let missing: [Layer] = layers.filter { !has($0.path) }
        var left: DiskBudget = try room()
        if let reason: String = left.take(missing.reduce(into: [:]) { $0[$1.path] = $1.size }) {
            // The switch may be far off, and pods need the room.
            removeEach(in: root)
            throw InstallError(reason)
        }
        var synced: Monotonic = .now
        var written: [String] = []
        for layer in missing {
            left = try room()
            if let reason: String = left.take([layer.path: layer.size]) { throw InstallError(reason) }
            do {
                try files.copyTree(layer.path, to: layer.path + Self.draft)
                written.append(layer.path)
            } catch {
                // Its image can be removed at any moment, and containerd then removes the draft too.
                guard files.exists(layer.path) else { continue }
                try files.remove(layer.path + Self.draft)
                throw error
            }
            guard Monotonic.now.milliseconds(since: synced) >= Self.batchMilliseconds else { continue }
            try finish(written, in: root)
            (written, synced) = ([], .now)
        }
        try finish(written, in: root)
    }

    /// cp would not notice that another installer removes files of its draft. Nil while another has the lock.
    private func lock(_ root: String) throws -> File? {
        let directory: File = try Directory.open(files.local(root))
        do throws(SystemError) { try directory.lock() } catch {
            guard error.errno == EWOULDBLOCK else { throw error }
            return nil
        }
        return directory
    }

    private func finish(_ written: [String], in root: String) throws {
        if !written.isEmpty { try Directory.open(files.local(root)).syncFileSystem() }
        for path in written {
            tolerating("cannot complete the copy of a layer", mayBeMissing: true) {
                try Directory.rename(files.entry(path + Self.draft), to: files.entry(path + Self.complete))
            }
        }
    }

    /// Replaces the empty directory `target` with the copy of `path`. False if there is none.
    func move(_ path: String, to target: String) -> Bool {
        guard has(path), files.shareMount(path, target) else { return false }
        let moved: Void? = tolerating("cannot move the copy of a layer") {
            try Directory.rename(files.entry(path + Self.complete), to: files.entry(target))
        }
        return moved != nil
    }

    /// Does nothing while copies are being made.
    /// - Parameter root: of the snapshotter that has the originals.
    func removeAll(in root: String) {
        tolerating("cannot remove unused copies of layers", mayBeMissing: true) {
            guard let lock: File = try lock(root) else { return }
            withExtendedLifetime(lock) { removeEach(in: root) }
        }
    }

    private func removeEach(in root: String) {
        for id in files.names(root + "/snapshots") {
            let path: String = "\(root)/snapshots/\(id)/fs"
            tolerating("cannot remove an unused copy of a layer", mayBeMissing: true) { try remove(path) }
        }
    }

    private func remove(_ path: String) throws {
        try files.remove(path + Self.draft)
        guard has(path) else { return }
        // An interrupted removal must leave nothing that looks complete.
        try Directory.rename(files.entry(path + Self.complete), to: files.entry(path + Self.draft))
        try files.remove(path + Self.draft)
    }
}
