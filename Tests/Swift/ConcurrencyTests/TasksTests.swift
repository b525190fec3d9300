import Concurrency
import Synchronization
import Testing

@Suite(.timeLimit(.minutes(1))) struct TasksTests {
    private struct Failure: Error {}

    @Test func concurrentMapKeepsTheOrderAndTheWidth() async {
        let running = Mutex((now: 0, most: 0))
        let doubled = await (0..<50).concurrentMap(width: 3) { number in
            running.withLock { $0 = ($0.now + 1, max($0.most, $0.now + 1)) }
            for _ in 0..<(50 - number) { await Task.yield() }
            running.withLock { $0.now -= 1 }
            return number * 2
        }
        #expect(doubled == (0..<50).map { $0 * 2 })
        #expect(running.withLock { $0.most } <= 3)
        #expect(await [1, 2].concurrentMap { $0 == 1 ? nil : $0 } == [nil, 2])
    }

    @Test func theFirstErrorCancelsTheRest() async {
        await #expect(throws: Failure.self) {
            try await (0..<3).concurrentMap { number in
                if number == 1 { throw Failure() }
                // Ends only by cancellation.
                try await Task.sleep(for: .seconds(3600))
            }
        }
    }

    @Test func aTimeoutCancelsTheOperation() async throws {
        #expect(try await withTimeout(.seconds(3600)) { 1 } == 1)
        await #expect(throws: Failure.self) {
            // Ends only by cancellation.
            try await withTimeout(.milliseconds(1), throwing: Failure()) { try await Task.sleep(for: .seconds(3600)) }
        }
    }
}
