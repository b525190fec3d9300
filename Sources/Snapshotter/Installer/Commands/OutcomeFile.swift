internal import LinuxSystem

/// Tells the agent's container whether the node is as desired, and why not. Its reader is `InstallerStatus`.
struct OutcomeFile {
    enum State: String { case done, waiting, retrying, incomplete, failed, leaving }

    private static let directory = "/run/chunkd-doctor"

    let pod: NodeFiles
    let log: InstallLog

    /// Other nodes and the metrics show `reason`, so it names no image or pod. `detail` stays on the node.
    func write(_ state: State, _ reason: String = "", detail: String = "") {
        guard pod.exists(Self.directory) else { return }
        let lines = [state.rawValue, reason, detail, "\(ToleratedErrors.count)"].map {
            $0.split(whereSeparator: \.isNewline).joined(separator: " ")
        }
        let marker = Self.directory + "/installed"
        do {
            try pod.update(Self.directory + "/outcome", lines.flatMap { Array($0.utf8.prefix(1024)) + "\n".utf8 })
            if pod.exists(marker) != (state == .done) {
                try state == .done ? pod.write(marker, "") : pod.remove(marker)
            }
        } catch { log.sayOnce("\(error)") }
    }
}
