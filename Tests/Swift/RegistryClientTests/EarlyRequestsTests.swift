import TestSupport
import Testing

@testable import RegistryClient

@Suite struct EarlyRequestsTests {
    @Test func aResultServesOneCallerWithItsKey() async throws {
        let requests = EarlyRequests<String, Int>(lifetime: .seconds(3600))
        requests.begin("tenant") { 7 }
        #expect(await requests.take("other") == nil)
        #expect(try await requests.take("tenant")?.get() == 7)
        #expect(await requests.take("tenant") == nil)
    }

    @Test func aRequestThatIsReplacedOrNotTakenIsCancelled() async {
        let (outcomes, outcome) = AsyncStream.makeStream(of: Bool.self)
        let requests = EarlyRequests<String, Int>(lifetime: .milliseconds(10))
        for _ in 0..<2 {
            requests.begin("image") {
                // A request that only its cancellation ends.
                try? await Task.sleep(for: .seconds(60))
                outcome.yield(Task.isCancelled)
                return 0
            }
        }
        for await isCancelled in outcomes.prefix(2) { #expect(isCancelled) }
        #expect(await requests.take("image") == nil)
    }

    @Test func aRequestThatWasTakenIsFreedBeforeItsLifetimeEnds() async throws {
        final class Answer: Sendable {}
        let requests = EarlyRequests<String, Answer>(lifetime: .seconds(3600))
        requests.begin("image") { Answer() }
        var answer: Answer? = try #require(await requests.take("image")).get()
        weak let remains = answer
        answer = nil
        #expect(await Wait.eventually(.seconds(10)) { remains == nil })
    }

    @Test func theirNumberIsLimited() async {
        let requests = EarlyRequests<Int, Int>(lifetime: .seconds(3600))
        for key in 0..<100 { requests.begin(key) { key } }
        #expect(await requests.take(31) != nil)
        #expect(await requests.take(32) == nil)
    }
}
