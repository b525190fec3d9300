import FairShare
import Testing

@Suite struct FairShareTests {
    /// The waiters that get one of the slots, if none is ever freed.
    private func admitted(_ arrivals: [String], slots: Int) -> [String] {
        arrivals.reduce(into: []) { running, name in
            if FairShare.next(of: [name], running: running, slots: slots) != nil { running.append(name) }
        }
    }

    @Test func greedyRequestersEachLeaveHalf() {
        let names: [String] = ["a/app", "b/app", "c/app", "d/app", "e/app"]
        let running: [String] = admitted(names.flatMap { Array(repeating: $0, count: 16) }, slots: 16)
        #expect(names.map { name in running.count { $0 == name } } == [8, 4, 2, 1, 1])
    }

    @Test func aStalledRepositoryLeavesSlotsInItsRegistry() {
        let running: [String] = admitted(Array(repeating: "r/stalled", count: 20) + ["r/small"], slots: 8)
        #expect(running == Array(repeating: "r/stalled", count: 4) + ["r/small"])
    }

    @Test func aStalledRegistryLeavesTheLastSlot() {
        let running: [String] = admitted((0..<20).map { "stalled/app\($0)" } + ["healthy/app"], slots: 8)
        #expect(running.count == 8 && running.last == "healthy/app")
    }

    @Test func theOldestOfThoseWithTheFewestSlotsIsNext() {
        #expect(FairShare.next(of: ["r/a", "r/b", "r/c", "r/d"], running: ["r/a", "r/a", "r/b"], slots: 16) == 2)
        #expect(FairShare.next(of: ["r/a"], running: ["s/a", "t/a"], slots: 2) == nil)
    }
}
