import Concurrency
import Testing

@Suite(.timeLimit(.minutes(1)))
struct SingleFlightTests {
    struct Failure: Error {}

    /// An operation that returns the first value it is sent, or -1 if it is cancelled.
    let values = AsyncStream<Int>.makeStream()
    var operation: @Sendable () async throws -> Int { { [values] in await values.stream.first { _ in true } ?? -1 } }

    @Test func callersOfOneKeyShareTheOperation() async throws {
        let flights = SingleFlight<String, Int>()
        let first = flights.begin("a", operation)
        let second = flights.begin("a") { 2 }
        #expect(first.isNew && !second.isNew)
        #expect(try await flights.run("b") { 3 } == 3)
        values.continuation.yield(1)
        #expect(try await [first.flight.wait(), second.flight.wait()] == [1, 1])
    }

    @Test func neitherValuesNorErrorsAreCached() async throws {
        let flights = SingleFlight<String, Int>()
        await #expect(throws: Failure.self) { try await flights.run("a") { throw Failure() } }
        #expect(try await flights.run("a") { 1 } == 1)
        #expect(try await flights.run("a") { 2 } == 2)
        #expect(flights.running.isEmpty)
    }

    @Test func aCallerThatLeavesDoesNotEndTheOperation() async throws {
        let flight = SingleFlight<String, Int>().begin("a", operation).flight
        let caller = Task { try await flight.wait() }
        caller.cancel()
        await #expect(throws: CancellationError.self) { try await caller.value }
        #expect(try await flight.wait(atMost: .milliseconds(1)) == nil)
        values.continuation.yield(1)
        #expect(try await flight.wait() == 1)
    }

    @Test func theLastCallerThatAttendsEndsTheOperationAndALaterOneBeginsAgain() async throws {
        let flight = SingleFlight<String, Int>().begin("a") { [operation] in
            let value = try await operation()
            try Task.checkCancellation()
            return value
        }.flight
        let caller = Task { try await flight.attend { try await $0.wait() } }
        caller.cancel()
        await #expect(throws: CancellationError.self) { try await caller.value }
        #expect(flight.isDeserted)
        #expect(try await flight.attend { try await $0.wait() } == nil)
    }

    @Test func anOperationWithoutCallersIsCancelledAfterTheIdleTimeout() async throws {
        let flights = SingleFlight<String, Void>(idleTimeout: .milliseconds(1))
        let (ends, ended) = AsyncStream<Int>.makeStream()
        let flight = flights.begin("a") { [operation] in ended.yield(try await operation()) }.flight
        #expect(try await flight.wait(atMost: .zero) == nil)
        #expect(await ends.first { _ in true } == -1)
    }
}
