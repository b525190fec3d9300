import LinuxSystem

extension PodEnvironment {
    /// A UID has 36.
    private static let maxQueryBytes: Int = 64

    /// The agent's answer to `/startupz`: what the node waits for, or nil. If that is only the installer, the query is left
    /// in `runDirectory` for it, and it restarts containerd without waiting for pulls. All files are in memory.
    ///
    /// - Parameter own: what the agent itself waits for.
    package func startupObstacle(own: String?, query: Substring, runDirectory: String) -> String? {
        guard let status = installation, status.state != .done else { return own }
        if [.incomplete, .failed].contains(status.state) { return ControllerProtocol.refused + status.reason }
        if let own { return own }
        if mirrorSocket != nil { return "waiting for the relay (kubectl logs POD -c relay)" }
        if (1...Self.maxQueryBytes).contains(query.utf8.count) {
            tolerating("cannot tell the installer that the node is waiting") {
                try Directory.replaceFile(root + runDirectory + "/awaited", Array(query.utf8))
            }
        }
        return "waiting for the installer (kubectl logs POD -c gate): \(status.reason)"
    }
}
