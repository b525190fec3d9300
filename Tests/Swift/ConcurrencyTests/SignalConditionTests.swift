import Concurrency
import Testing

@Suite(.timeLimit(.minutes(1))) struct SignalConditionTests {
    @Test func aChangeBetweenTheCheckAndTheWaitIsSeen() async {
        let signal = Signal()
        var checks = 0
        let holds = await signal.wait {
            checks += 1
            signal.wake()
            return checks == 3
        }
        #expect(holds)
    }

    @Test func theLimitEndsTheWait() async {
        #expect(await Signal().wait(atMost: .milliseconds(10)) { false } == false)
    }

    @Test func cancellationEndsTheWait() async {
        let waiting = Task { await Signal().wait { false } }
        waiting.cancel()
        #expect(await waiting.value == false)
    }
}
