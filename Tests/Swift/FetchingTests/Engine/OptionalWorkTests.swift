import FetchScheduling
import Testing

@testable import Fetching

@Suite struct OptionalWorkTests {
    @Test func idleTimeIncludesTheWaitForDisks() {
        let stat = "cpu  10132153 290696 3084719 4682848 1668 0 25195 0 175628 0\ncpu0 1 2 3 4 5 6 7 8 9 0\n"
        #expect(OptionalWork.idleTime(stat: Array(stat.utf8)) == .milliseconds(46_845_160))
    }

    @Test(arguments: ["", "cpu", "cpu 1 2 3 4\n5 6", "intr 1 2 3 4 5", "cpu 1 2 3 -4 5", "cpu 1 2 3 4 x"])
    func otherTextHasNone(stat: String) { #expect(OptionalWork.idleTime(stat: Array(stat.utf8)) == nil) }

    @Test func theKernelsCountersAdvance() throws {
        let first = try #require(OptionalWork.measure())
        let second = try #require(OptionalWork.measure())
        #expect(first.idle > .zero && second.own > first.own)
    }
}
