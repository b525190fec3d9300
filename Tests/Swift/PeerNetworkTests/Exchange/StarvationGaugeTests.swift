import PeerNetwork
import Testing

@Suite struct StarvationGaugeTests {
    private func isStarved(afterSleepsOf milliseconds: [Int]) -> Bool {
        var gauge = StarvationGauge()
        for time in milliseconds { gauge.noteSleep(.milliseconds(time)) }
        return gauge.isStarved
    }

    @Test func twoThrottledPeriodsAreEnough() { #expect(isStarved(afterSleepsOf: [100, 100])) }

    @Test func onePauseOrSmallDelaysAreNot() {
        #expect(!isStarved(afterSleepsOf: [20, 60_000]))
        #expect(!isStarved(afterSleepsOf: Array(repeating: 35, count: 1000)))
    }

    @Test func itEndsWithinASecond() {
        #expect(!isStarved(afterSleepsOf: Array(repeating: 100, count: 1000) + Array(repeating: 20, count: 50)))
    }
}
