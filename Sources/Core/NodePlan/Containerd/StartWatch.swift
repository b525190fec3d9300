/// Follows a unit that does not answer, and tells failed starts from restarts. Other programs restart containerd by a
/// signal, which systemd counts like a crash.
package struct StartWatch: Sendable {
    /// The unit's `Result` after a signal. It is `protocol` if the process had not yet reported that it is ready.
    private static let signalled: Set<String> = ["success", "signal", "protocol"]
    /// Limit of such restarts in a row. A crash can be a signal too.
    private static let maxSignals = 3
    /// Limit of restarts whose pause is too short to be seen.
    private static let maxUnseen = 10

    private let isOnTrial: Bool
    private var fewestRestarts = Int.max

    /// - Parameter isOnTrial: whether a single failed start counts.
    package init(isOnTrial: Bool) { self.isOnTrial = isOnTrial }

    /// Takes the unit's `SubState`, `Result` and `NRestarts`.
    package mutating func keepsFailing(state: String, result: String, restarts: Int) -> Bool {
        fewestRestarts = min(fewestRestarts, restarts)
        let count = restarts - fewestRestarts
        guard state == "auto-restart" else { return count >= Self.maxUnseen }
        return count >= (Self.signalled.contains(result) ? Self.maxSignals : isOnTrial ? 0 : 1)
    }
}
