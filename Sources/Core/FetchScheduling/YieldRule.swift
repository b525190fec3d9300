/// Decides whether optional work has to wait for the CPUs: uploads to the indexer, hydration, and compression that only
/// saves traffic within a zone. A value that asks no clock.
///
/// It waits while the node works for a pod or a mount, unless enough CPUs are measured to be idle. Priorities cannot do
/// this, since they act only within a cgroup, and the pod, the gate, the agent and the indexer each have their own.
package struct YieldRule: Sendable {
    /// Running totals of CPU time.
    package struct Usage: Sendable {
        /// Of all CPUs of the node.
        package var idle: Duration
        /// Of this process, which may be limited to some of them.
        package var own: Duration

        package init(idle: Duration, own: Duration) {
            self.idle = idle
            self.own = own
        }
    }

    /// The time that one measurement covers. The kernel reports idle time in units of 10 ms.
    package static let interval: Duration = .milliseconds(200)
    /// The most by which the time that optional work has waited may exceed the time since then in which it could run.
    /// So it waits this long at most, and gets half of the time on a node that is always busy.
    package static let limit: Duration = .seconds(60)
    /// An upload and its indexer together take about this many CPUs. A program that starts on one of two leaves fewer.
    private static let neededProcessors: Double = 1.5
    /// The node does not see a container start from data that is complete. That takes longer for a larger image, so a pod
    /// counts as waiting for as long again as the work for it has taken, within these bounds.
    private static let aftermath: ClosedRange<Duration> = .milliseconds(300) ... .seconds(3)

    private let processors: Double
    private var waiting: Range<Duration> = .zero ..< .zero
    private var sample: (usage: Usage?, time: Duration)?
    private var isHolding = false
    private var debt: Duration = .zero
    private var settled: Duration = .zero

    /// - Parameter processors: those that this process may use.
    package init(processors: Int) { self.processors = Double(processors) }

    /// Notes progress of a pull, or a read that has to wait. A pull that hangs needs no CPU, and soon stops counting.
    package mutating func noteAwaitedWork(now: Duration) {
        if now >= waiting.upperBound {
            settle(now)
            waiting = now..<now
            sample = nil
            isHolding = false
        }
        let aftermath = min(max(now - waiting.lowerBound, Self.aftermath.lowerBound), Self.aftermath.upperBound)
        waiting = waiting.lowerBound..<max(waiting.upperBound, now + aftermath)
    }

    /// - Parameter usage: is called at most once per `interval`, and only while a pod waits. Without a result, no CPU
    ///   counts as idle.
    package mutating func holdsBack(now: Duration, usage: () -> Usage?) -> Bool {
        guard now < waiting.upperBound else { return false }
        if let sample, now - sample.time < Self.interval { return isHolding }
        settle(now)
        let current = usage()
        var spare: Double = 0
        // A longer measurement would tell of the past.
        if let (earlier, time) = sample, let earlier, let current, now - time <= Self.interval * 5 {
            let elapsed = now - time
            spare = min((current.idle - earlier.idle) / elapsed, processors - (current.own - earlier.own) / elapsed)
        }
        sample = (current, now)
        isHolding = debt < Self.limit && spare < min(Self.neededProcessors, processors * 0.75)
        return isHolding
    }

    private mutating func settle(_ now: Duration) {
        let held = isHolding ? max(.zero, min(now, waiting.upperBound) - settled) : .zero
        debt = max(.zero, min(Self.limit, debt + held) - (now - settled - held))
        settled = now
    }
}
