import Synchronization

/// Runs one operation per key at a time. Callers that want the same key share the operation and its result, which is
/// not cached. Cancelling a caller ends only its own wait. Thread-safe.
package final class SingleFlight<Key: Hashable & Sendable, Value: Sendable>: Sendable {
    /// One run of an operation.
    package final class Flight: Sendable {
        private struct State {
            var result: Result<Value, any Error>?
            var waiting: Int = 0
            /// Callers that have stopped waiting.
            var departures: Int = 0
            var task: Task<Void, Never>?
            var isAbandoned: Bool = false
        }

        private let state: Mutex<State> = Mutex(State())
        private let done: Signal = Signal()
        private let idleTimeout: Duration?

        fileprivate init(idleTimeout: Duration?) { self.idleTimeout = idleTimeout }

        fileprivate func start(_ body: @escaping @Sendable () async -> Result<Value, any Error>) {
            state.withLock { state in
                state.task = Task {
                    let result: Result<Value, any Error> = await body()
                    self.state.withLock { ($0.result, $0.task) = (result, nil) }
                    done.wake()
                }
            }
        }

        /// The operation's value. Throws its error, or `CancellationError` if the caller is cancelled.
        package func wait() async throws -> Value {
            while true { if let value = try await wait(atMost: nil) { return value } }
        }

        /// Like `wait()`, but nil if the operation is still running after `limit`.
        package func wait(atMost limit: Duration?) async throws -> Value? {
            state.withLock { $0.waiting += 1 }
            defer { depart() }
            await done.wait(atMost: limit) { state.withLock { $0.result != nil } }
            if let result = state.withLock({ $0.result }) { return try result.get() }
            try Task.checkCancellation()
            return nil
        }

        /// Whether it has had callers, and all have left.
        package var isDeserted: Bool { state.withLock { $0.waiting == 0 && $0.departures > 0 } }

        /// Cancels the operation. Its callers get whatever it then returns or throws.
        package func cancel() { state.withLock { $0.task }?.cancel() }

        /// Runs `body`, which waits for this flight. If the caller is cancelled and nobody else waits, the operation is
        /// cancelled at once. Nil if another caller has just done that, so that this one has to begin a new flight.
        package func attend<Outcome>(_ body: (Flight) async throws -> Outcome) async throws -> Outcome? {
            do { return try await body(self) } catch {
                let (isLast, isAbandoned) = state.withLock { state in
                    let isLast = Task.isCancelled && state.waiting == 0
                    if isLast { state.isAbandoned = true }
                    return (isLast, state.isAbandoned)
                }
                if isLast { cancel() }
                if isAbandoned, !Task.isCancelled { return nil }
                throw error
            }
        }

        private func depart() {
            let departures: Int? = state.withLock { state in
                state.waiting -= 1
                state.departures += 1
                return state.waiting == 0 && state.result == nil ? state.departures : nil
            }
            guard let departures, let idleTimeout else { return }
            Task {
                try await Task.sleep(for: idleTimeout)
                // A caller that waited in the meantime has restarted the timeout.
                if state.withLock({ $0.waiting == 0 && $0.departures == departures }) { cancel() }
            }
        }
    }

    private let flights: Mutex<[Key: Flight]> = Mutex([:])
    private let idleTimeout: Duration?

    /// - Parameter idleTimeout: an operation is cancelled this long after its last caller stopped waiting. With nil,
    ///   it always runs to its end.
    package init(idleTimeout: Duration? = nil) { self.idleTimeout = idleTimeout }

    /// The operations that are running.
    package var running: [Key: Flight] { flights.withLock { $0 } }

    /// Joins the running operation for `key`, or starts `operation` if there is none.
    @discardableResult
    package func begin(
        _ key: Key, _ operation: @escaping @Sendable () async throws -> Value
    ) -> (flight: Flight, isNew: Bool) {
        flights.withLock { flights in
            if let flight = flights[key] { return (flight, false) }
            let flight: Flight = Flight(idleTimeout: idleTimeout)
            flights[key] = flight
            flight.start {
                // The key is free before any caller sees the result, so a retry starts a new operation.
                defer { self.flights.withLock { $0[key] = nil } }
                do { return .success(try await operation()) } catch { return .failure(error) }
            }
            return (flight, true)
        }
    }

    /// Begins like `begin`, and waits for the value.
    package func run(_ key: Key, _ operation: @escaping @Sendable () async throws -> Value) async throws -> Value {
        try await begin(key, operation).flight.wait()
    }
}
