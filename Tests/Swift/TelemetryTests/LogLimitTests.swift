import Testing

@testable import Telemetry

@Suite struct LogLimitTests {
    @Test func theNextLineSaysHowManyWereLeftOut() {
        var limit = LogLimit()
        for _ in 0..<LogLimit.burst {
            let leftOut = limit.admit("a", now: .zero)
            #expect(leftOut == 0)
        }
        for _ in 0..<7 {
            let leftOut = limit.admit("a", now: .zero)
            #expect(leftOut == nil)
        }
        let next = limit.admit("a", now: .seconds(2))
        #expect(next == 7)
        let after = limit.admit("a", now: .seconds(2))
        #expect(after == 0)
    }

    @Test func messagesThatAreNotFixedTextsShareALimitAndNoMemory() {
        var limit = LogLimit()
        var admitted = 0
        for number in 0..<10_000 where limit.admit("message \(number)", now: .zero) != nil { admitted += 1 }
        #expect(admitted == LogLimit.maxMessages + LogLimit.burst)
        let later = limit.admit("another", now: .seconds(200))
        #expect(later == 0)
    }
}
