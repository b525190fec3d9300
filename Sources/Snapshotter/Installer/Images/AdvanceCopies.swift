internal import LinuxSystem
internal import NodePlan

/// Copies of layers that wait beside their originals, so that adoption only has to rename them:
/// docs/internals/formats/node.md, "Advance copies". Paths are the node's. All methods block, and need the installer's lock.
struct AdvanceCopies: Sendable {
    struct Layer: Sendable {
        /// Of its `fs`.
        let path: String
        let size: DiskBudget.Amount
    }

    let files: NodeFiles

    private static let draft: String = ".part"
    private static let complete: String = ".copy"

    func has(_ path: String) -> Bool { files.exists(path + Self.complete) }

    /// Copies the layers that fit, in their order. Returns a reason for each other one.
    /// - Parameter room: is asked before each layer, since pods write meanwhile.
    func make(_ layers: [Layer], in root: String, seconds: Int, room: () throws -> DiskBudget) throws -> [String] {
        let start: Monotonic = .now
        var secondsLeft: Int { seconds - Monotonic.now.milliseconds(since: start) / 1000 }
        let timeout: String = "copying takes more than \(seconds) s"
        var written: [String] = []
        var reasons: [String] = []
        for layer in layers { try files.remove(layer.path + Self.draft) }
        for layer in layers where !has(layer.path) {
            if let reason = secondsLeft > 0 ? LayerSeparation.refusal(of: layer.size, in: try room()) : timeout {
                reasons.append(reason)
                continue
            }
            do {
                try files.copyTree(layer.path, to: layer.path + Self.draft, seconds: max(1, secondsLeft))
                written.append(layer.path)
            } catch {
                // Its image can be removed at any moment, and containerd then removes the draft too.
                guard files.exists(layer.path) else { continue }
                if secondsLeft > 0 { ToleratedErrors.note("cannot copy a layer", error) }
                reasons.append(secondsLeft > 0 ? "cp has failed" : timeout)
                tolerating("cannot remove an incomplete copy of a layer", mayBeMissing: true) {
                    try files.remove(layer.path + Self.draft)
                }
            }
        }
        if !written.isEmpty { try Directory.open(files.local(root)).syncFileSystem() }
        for path in written {
            tolerating("cannot complete the copy of a layer", mayBeMissing: true) {
                try Directory.rename(files.entry(path + Self.draft), to: files.entry(path + Self.complete))
            }
        }
        return reasons
    }

    /// Replaces the empty directory `target` with the copy of `path`. False if there is none.
    func move(_ path: String, to target: String) -> Bool {
        guard has(path), files.shareMount(path, target) else { return false }
        let moved: Void? = tolerating("cannot move the copy of a layer") {
            try Directory.rename(files.entry(path + Self.complete), to: files.entry(target))
        }
        return moved != nil
    }

    /// - Parameter root: of the snapshotter that has the originals.
    func removeAll(in root: String) {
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
