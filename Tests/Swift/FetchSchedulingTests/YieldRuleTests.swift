import FetchScheduling
import Testing

@Suite struct YieldRuleTests {
    /// A node whose optional work asks every 50 ms.
    private struct Node {
        private static let step: Duration = .milliseconds(50)

        var rule: YieldRule
        private(set) var now: Duration = .seconds(1000)
        private(set) var measurements = 0
        private var usage = YieldRule.Usage(idle: .zero, own: .zero)

        init(processors: Int) { rule = YieldRule(processors: processors) }

        /// Returns the time for which optional work was held back. `idle` and `own` are numbers of CPUs.
        @discardableResult
        mutating func run(for time: Duration, isPulling: Bool, idle: Double, own: Double = 0) -> Duration {
            var held: Duration = .zero
            for _ in 0..<Int(time / Self.step) {
                if isPulling { rule.noteAwaitedWork(now: now) }
                var isMeasured = false
                let isHeld = rule.holdsBack(now: now) { [usage] in
                    isMeasured = true
                    return usage
                }
                if isHeld { held += Self.step }
                if isMeasured { measurements += 1 }
                now += Self.step
                usage.idle += Self.step * idle
                usage.own += Self.step * own
            }
            return held
        }
    }

    @Test func withoutAPodNothingWaitsAndNothingIsMeasured() {
        var node = Node(processors: 2)
        #expect(node.run(for: .seconds(10), isPulling: false, idle: 0) == .zero && node.measurements == 0)
    }

    @Test(arguments: [(2, 0.4), (2, 1), (64, 1), (1, 0.5)])
    func aBusyNodeHoldsWorkBack(processors: Int, idle: Double) {
        var node = Node(processors: processors)
        #expect(node.run(for: .seconds(10), isPulling: true, idle: idle) == .seconds(10))
        #expect(node.measurements == 50)
    }

    /// With few CPUs, the pull is waiting for a slow link or disk.
    @Test(arguments: [(64, 55), (4, 1.8), (2, 1.7), (1, 0.9)])
    func idleProcessorsLetItBeginAfterOneMeasurement(processors: Int, idle: Double) {
        var node = Node(processors: processors)
        #expect(node.run(for: .seconds(10), isPulling: true, idle: idle, own: 0.1) == YieldRule.interval)
    }

    @Test func idleProcessorsBeyondTheAgentsLimitDoNotCount() {
        var node = Node(processors: 2)
        #expect(node.run(for: .seconds(1), isPulling: true, idle: 60, own: 1.2) == .seconds(1))
    }

    @Test func theIdleTimeBeforeAPullDoesNotCount() {
        var node = Node(processors: 2)
        node.run(for: .milliseconds(50), isPulling: true, idle: 2)
        node.run(for: .milliseconds(700), isPulling: false, idle: 2)
        #expect(node.run(for: .seconds(1), isPulling: true, idle: 0) == .seconds(1))
    }

    /// Milliseconds of the pull, and those after its last progress.
    @Test(arguments: [(50, 300), (1050, 1000), (20_000, 3000)]) func theContainerHasTimeToStart(pull: Int, after: Int) {
        var node = Node(processors: 2)
        node.run(for: .milliseconds(pull), isPulling: true, idle: 0)
        #expect(node.run(for: .seconds(10), isPulling: false, idle: 0) == .milliseconds(after - 50))
    }

    @Test func aNodeThatIsAlwaysBusyGivesItHalfOfTheTimeAfterTheLimit() {
        var node = Node(processors: 2)
        #expect(node.run(for: YieldRule.limit, isPulling: true, idle: 0) == YieldRule.limit)
        #expect(node.run(for: YieldRule.interval, isPulling: true, idle: 0) == .zero)
        #expect(node.run(for: .seconds(100), isPulling: true, idle: 0) == .seconds(50))
        // A quiet time restores the limit.
        node.run(for: YieldRule.limit + .seconds(4), isPulling: false, idle: 0)
        #expect(node.run(for: YieldRule.limit, isPulling: true, idle: 0) == YieldRule.limit)
    }

    @Test func shortPausesBetweenPodsDoNotRestoreTheLimit() {
        var node = Node(processors: 2)
        var held: Duration = .zero
        for _ in 0..<100 {
            held += node.run(for: .seconds(6), isPulling: true, idle: 0)
            held += node.run(for: .seconds(4), isPulling: false, idle: 0)
        }
        #expect(held <= .seconds(500) + YieldRule.limit)
    }

    @Test func withoutCountersNoProcessorIsIdle() {
        var rule = YieldRule(processors: 64)
        for step in 0..<5 {
            rule.noteAwaitedWork(now: YieldRule.interval * step)
            let isHeld = rule.holdsBack(now: YieldRule.interval * step) { nil }
            #expect(isHeld)
        }
    }
}
