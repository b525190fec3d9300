import Testing

@testable import HTTPTransfer

@Suite struct ConnectionFairnessTests {
    private let lane = ConnectionBudget.Lane(origin: "http://a", priority: .bulk)

    /// Queues these ids, and returns all that start.
    private func submit(_ ids: Range<UInt64>, for requester: String, to budget: inout ConnectionBudget) -> [UInt64] {
        for id in ids { equal(budget.enqueue(id, lane, for: requester), true) }
        var started: [UInt64] = []
        while let id = budget.start(lane) { started.append(id) }
        return started
    }

    @Test func aStalledRequesterHasItsWholeBudgetAndDelaysNoOther() {
        var budget = ConnectionBudget(limits: TransferLimits(bulkPerOrigin: 32))
        equal(submit(0..<100, for: "stalled", to: &budget), Array(0..<32))
        equal(submit(100..<104, for: "small", to: &budget), Array(100..<104))
    }

    @Test func requestersWithoutAConnectionTakeTurns() {
        var budget = ConnectionBudget(limits: TransferLimits(bulkPerOrigin: 1))
        equal(submit(0..<10, for: "stalled", to: &budget), [0])
        equal(submit(10..<20, for: "busy", to: &budget), [10])
        equal(submit(20..<21, for: "small", to: &budget), [])
        var started: [UInt64?] = []
        for _ in 0..<2 {
            budget.finish(lane, for: "busy")
            started.append(budget.start(lane))
        }
        #expect(started == [11, 20])
    }

    @Test func aStalledRequesterLeavesHalfOfTheQueue() {
        var budget = ConnectionBudget(limits: TransferLimits(bulkPerOrigin: 1, maxQueued: 4))
        let other = ConnectionBudget.Lane(origin: "http://b", priority: .onDemand)
        equal(submit(0..<4, for: "stalled", to: &budget), [0])
        equal(budget.enqueue(4, other, for: "stalled"), true)
        equal(budget.enqueue(5, other, for: "stalled"), false)
        equal(submit(10..<12, for: "small", to: &budget), [10])
    }
}
