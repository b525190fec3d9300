import AgentTelemetry
import ControlAPI
import Glibc
import LinuxSystem
import Synchronization
import Telemetry

/// Adds this process's saving to that of the node's earlier agents: docs/internals/formats/store.md, "The saving".
/// Thread-safe, with one writer.
final class SavingLedger: Sendable {
    private struct State {
        /// The file's totals, and how much of this process's counters they include.
        var stored: Saving
        var included = Saving()
        /// The counters at the last call of `isDue`, and the time of the last attempt to write.
        var seen = Saving()
        var written = ContinuousClock.now
    }

    private static let maxBytes: Int = 1024
    /// A write syncs the file, which would compete with a download. So it waits for a pause, but no longer than this.
    private static let maxDelay: Duration = .seconds(60)

    private let path: String
    private let metrics: AgentMetrics
    private let state: Mutex<State>

    /// Blocks on file I/O.
    init(path: String, metrics: AgentMetrics) {
        self.path = path
        self.metrics = metrics
        state = Mutex(State(stored: tolerating("cannot read the saving") { try Self.read(path) } ?? Saving()))
    }

    private var counters: Saving {
        Saving(sentBytes: metrics.originBytes.value, plainBytes: metrics.plainPullBytes.value)
    }

    var total: Saving { state.withLock { $0.stored + (counters - $0.included) } }

    /// Whether it is time for `write`. Call it at regular intervals.
    func isDue() -> Bool {
        state.withLock { [now = counters] state in
            defer { state.seen = now }
            let isQuiet = now == state.seen
            return now != state.included && (isQuiet || .now - state.written >= Self.maxDelay)
        }
    }

    /// Blocks on file I/O. It reads the file again, since the last agent may have ended after this one started.
    func write() {
        let (now, included) = (counters, state.withLock { $0.included })
        guard now != included else { return }
        let total = tolerating("cannot store the saving") {
            let total = try Self.read(path) + (now - included)
            try Directory.replaceFile(path, try ControlJSON.encode(total))
            return total
        }
        state.withLock { state in
            state.written = .now
            if let total { (state.stored, state.included) = (total, now) }
        }
    }

    /// A damaged file counts as none, so that the next write replaces it.
    private static func read(_ path: String) throws -> Saving {
        guard Directory.exists(path) else { return Saving() }
        let file = try File(path: path, flags: O_RDONLY | O_NOFOLLOW)
        do { return try ControlJSON.decode(from: try file.contents(limit: maxBytes), what: path) } catch {
            if let error = error as? SystemError, error.errno != EFBIG { throw error }
            ToleratedErrors.note("the stored saving is damaged", error)
            return Saving()
        }
    }
}
