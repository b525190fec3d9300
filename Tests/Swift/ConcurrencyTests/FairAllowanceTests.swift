import Concurrency
import Testing

@Suite struct FairAllowanceTests {
    @Test func aStalledClientLeavesBytesForAnother() {
        let allowance = FairAllowance(each: 128)
        var stalled: FairAllowance.Share? = allowance.take(128, for: "stalled")
        #expect(stalled != nil && allowance.take(1, for: "stalled") == nil)
        #expect(allowance.take(65, for: "small") == nil)
        #expect(allowance.take(64, for: "small") != nil)
        withExtendedLifetime(stalled) {}
        stalled = nil
        #expect(allowance.take(128, for: "small") != nil)
    }
}
