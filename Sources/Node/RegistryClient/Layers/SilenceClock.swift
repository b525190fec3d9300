import Synchronization

/// Measures how long a repository has sent nothing. It stands still while all of the repository's exchanges wait for one
/// of this node's connections, since the repository has then not been asked. Thread-safe.
final class SilenceClock: Sendable {
    private struct State {
        var exchanges: Int = 0
        /// The exchanges that wait for a connection.
        var queued: Int = 0
        /// The silence up to `updated`.
        var elapsed: Duration = .zero
        var updated: ContinuousClock.Instant = .now

        mutating func advance() {
            let now: ContinuousClock.Instant = .now
            if queued == 0 || queued < exchanges { elapsed += now - updated }
            updated = now
        }
    }

    /// The clock to which this task's exchanges report.
    @TaskLocal static var current: SilenceClock?

    private let state = Mutex(State())

    var elapsed: Duration {
        state.withLock { state in
            state.advance()
            return state.elapsed
        }
    }

    func restart() {
        state.withLock { state in
            state.advance()
            state.elapsed = .zero
        }
    }

    /// Changes the number of exchanges, or of those among them that wait for a connection.
    func note(exchanges: Int = 0, queued: Int = 0) {
        state.withLock { state in
            state.advance()
            state.exchanges += exchanges
            state.queued += queued
        }
    }
}
