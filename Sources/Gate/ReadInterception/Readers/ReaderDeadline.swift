import LinuxSystem

/// Decides how long a reader may wait for bytes. A value: it is told when chunkd comes and goes, and says which readers
/// have waited too long.
///
/// - While chunkd is connected, a reader's time counts from when it began to wait or from chunkd's arrival, whichever
///   is later: time without chunkd must not be held against a reader that can now be served.
/// - While chunkd is away, the longer `away` deadline counts from when the reader began to wait.
/// - A chunkd whose heartbeat is overdue is away, and arrives again with the next one.
/// - A chunkd that starts and dies over and over would restart the first count each time. So no reader waits longer
///   than both deadlines together.
/// - While sources are unavailable, chunkd repeats an `Extension`. It counts for as long as a reader could wait that
///   arrived with it, so it outlasts a restart of chunkd.
package struct ReaderDeadline: Sendable {
    /// chunkd's latest request to let readers wait longer.
    package struct Extension: Equatable, Sendable {
        /// Limit of `milliseconds`: an hour.
        package static let maxMilliseconds: Int = 3_600_000

        package let at: Monotonic
        /// How long a reader may wait in total.
        package let milliseconds: Int

        package init(at: Monotonic, milliseconds: Int) {
            self.at = at
            self.milliseconds = milliseconds
        }
    }

    package let connectedMilliseconds: Int
    private let unavailableMilliseconds: Int
    /// The time when the connected chunkd arrived; nil while none is connected.
    private var arrival: Monotonic?
    /// The time by which its next heartbeat is due; nil if it sends none.
    private var heartbeatDue: Monotonic?
    package var extended: Extension?

    package init(connectedMilliseconds: Int, unavailableMilliseconds: Int) {
        self.connectedMilliseconds = connectedMilliseconds
        self.unavailableMilliseconds = unavailableMilliseconds
    }

    package func isAgentPresent(at now: Monotonic) -> Bool { arrival != nil && now <= heartbeatDue ?? now }

    package mutating func agentArrived(at now: Monotonic) { (arrival, heartbeatDue) = (now, nil) }
    package mutating func agentLeft() { arrival = nil }

    package mutating func noteHeartbeat(at now: Monotonic, nextWithin milliseconds: Int) {
        if !isAgentPresent(at: now) { arrival = now }
        heartbeatDue = now.adding(milliseconds: milliseconds)
    }

    /// Readers that began to wait before this point have waited too long.
    package func cutoff(at now: Monotonic) -> Monotonic {
        let usual: Monotonic = usualCutoff(at: now)
        guard let extended, extended.at >= usual else { return usual }
        return min(usual, now.subtracting(milliseconds: extended.milliseconds))
    }

    private func usualCutoff(at now: Monotonic) -> Monotonic {
        guard let arrival, isAgentPresent(at: now) else {
            return now.subtracting(milliseconds: unavailableMilliseconds)
        }
        let recent = now.subtracting(milliseconds: connectedMilliseconds)
        return arrival < recent ? recent : recent.subtracting(milliseconds: unavailableMilliseconds)
    }
}
