import Glibc
import LinuxSystem
import Synchronization

/// Decides from late wake-ups whether a process waits for a CPU more than half of the time. A value.
package struct StarvationGauge: Sendable {
    /// Well below the 100 ms of a cgroup's period. A longer sleep could always end when the quota has been refilled.
    package static let interval: Duration = .milliseconds(20)
    /// One delay does not reach this, however long it is.
    private static let threshold: Duration = .milliseconds(100)
    /// A process that gets its CPU again stops counting as starved within a second.
    private static let maxDebt: Duration = .seconds(1)

    /// The time spent waiting for a CPU, less the time spent asleep.
    private var debt: Duration = .zero

    package init() {}

    package var isStarved: Bool { debt >= Self.threshold }

    /// Notes the time that a sleep of `interval` has taken.
    package mutating func noteSleep(_ time: Duration) {
        let delay: Duration = min(time - Self.interval, Self.threshold)
        debt = min(max(.zero, debt + delay - Self.interval), Self.maxDebt)
    }
}

/// Feeds a `StarvationGauge` while peers download. A client cannot tell a server without CPU time from a slow link or
/// a hung disk, but the server can. An idle node has no thread for it. Thread-safe.
final class StarvationMonitor: Sendable {
    /// The measurement ends this long after the last request, unless the process is starved.
    private static let duration: Duration = .seconds(5)

    /// Nil while no thread measures.
    private let state: Mutex<(gauge: StarvationGauge, end: ContinuousClock.Instant)?> = Mutex(nil)

    var isStarved: Bool { state.withLock { $0?.gauge.isStarved == true } }

    /// Begins or extends the measurement.
    func measure() {
        let isRunning: Bool = state.withLock { state in
            defer { state = (state?.gauge ?? StarvationGauge(), .now + Self.duration) }
            return state != nil
        }
        guard !isRunning else { return }
        do throws(SystemError) {
            try Thread.start("starvation") { [self] in while sample() {} }.detach()
        } catch {
            // The next request tries again.
            state.withLock { $0 = nil }
        }
    }

    /// Returns whether the measurement continues.
    private func sample() -> Bool {
        let begun: ContinuousClock.Instant = .now
        usleep(UInt32(StarvationGauge.interval / .microseconds(1)))
        let now: ContinuousClock.Instant = .now
        return state.withLock { state in
            state?.gauge.noteSleep(now - begun)
            if let (gauge, end) = state, now >= end, !gauge.isStarved { state = nil }
            return state != nil
        }
    }
}
