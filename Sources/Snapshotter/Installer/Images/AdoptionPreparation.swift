internal import LinuxSystem
internal import NodePlan

/// Follows the advance copies from one run of the installer to the next, until every pending layer has one.
final class AdoptionPreparation {
    private let files: NodeFiles
    private let minFreePercent: Int
    private let log: InstallLog
    /// It stays until a run has seen its end.
    private var copier: LayerCopier?
    /// The layers that were given to a copier. Locating them again would make a run miss a quiet moment.
    private var known: Set<String> = []
    private var instance: String = ""

    init(files: NodeFiles, minFreePercent: Int, log: InstallLog) {
        self.files = files
        self.minFreePercent = minFreePercent
        self.log = log
    }

    var isCopying: Bool { copier?.state == .copying }
    var isUnfinished: Bool { copier != nil }

    /// Copies the pending layers, including those that arrive meanwhile. It waits only for copies that this call starts.
    /// - Parameter instance: of containerd. The settler may remove the copies after each start.
    func advance(
        _ adoption: Adoption, essential: Set<String>, in root: String, instance: String, seconds: Int
    ) async throws -> LayerCopier.State {
        if instance != self.instance { (self.instance, known) = (instance, []) }
        let deadline: Monotonic = .now.adding(milliseconds: seconds * 1000)
        while !isCopying {
            let ended: LayerCopier.State? = copier?.state
            copier = nil
            if case .failed(let reason) = ended {
                known = []
                log.sayOnce("cannot copy the layers of overlayfs: \(reason)")
                return .failed(reason)
            }
            do {
                guard files.exists(root), try !LayerClone.hasReflinks(files.local(root)) else { return .complete }
                let layers: [AdvanceCopies.Layer] = try await adoption.pendingLayers(
                    essential: essential, known: &known
                )
                .filter { files.shareMount($0.path, root) }
                guard !layers.isEmpty else { return .complete }
                start(layers, in: root)
            } catch {
                // containerd may be restarting. The caller asks again at once.
                ToleratedErrors.note("cannot list the layers to copy", error)
                known = []
                try await Task.sleep(for: .seconds(1))
                break
            }
            try await copier?.wait(until: deadline)
        }
        return .copying
    }

    private func start(_ layers: [AdvanceCopies.Layer], in root: String) {
        log.sayOnce("copying \(layers.count) layers of overlayfs")
        copier = LayerCopier { [files, minFreePercent] in
            try AdvanceCopies(files: files).make(layers, in: root) {
                try files.roomForCopies(at: root, minFreePercent: minFreePercent)
            }
        }
    }

    /// Keeps those that no adoption has seen yet.
    func removeCopies(in root: String) { if !isUnfinished { AdvanceCopies(files: files).removeAll(in: root) } }
}
