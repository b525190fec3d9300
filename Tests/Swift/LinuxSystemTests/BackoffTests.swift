import LinuxSystem
import Testing

@Suite struct BackoffTests {
    @Test func delaysDoubleUpToTheLimit() {
        var backoff = Backoff(first: .seconds(1), limit: .seconds(5))
        let delays: [Duration] = (1...5).map { _ in backoff.next() }
        #expect(delays == [.seconds(1), .seconds(2), .seconds(4), .seconds(5), .seconds(5)])
    }

    @Test func noCountOfFailuresLeavesTheBounds() {
        let backoff = Backoff(first: .milliseconds(1), limit: .seconds(3600))
        for failures in [Int.min, 0, 1] { #expect(backoff.delay(afterFailures: failures) == .milliseconds(1)) }
        for failures in [31, 64, 65, Int.max] { #expect(backoff.delay(afterFailures: failures) == .seconds(3600)) }
        #expect(Backoff(first: .seconds(2), limit: .seconds(1)).delay(afterFailures: 1) == .seconds(1))
    }

    @Test func jitterShortensEvenTheLongestDelay() {
        let backoff = Backoff(first: .seconds(1), limit: .seconds(8), jitter: 0.5)
        let delays: [Duration] = [0, 0.5, 1].map { backoff.delay(afterFailures: 9, random: $0) }
        #expect(delays == [.seconds(8), .seconds(6), .seconds(4)])
    }
}
