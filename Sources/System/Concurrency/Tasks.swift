/// Sleeps in short steps, for a timeout that is usually cancelled. A cancelled `Task.sleep` keeps its task and its timer in
/// memory until its own deadline.
func awaitTimeout(_ limit: Duration) async throws {
    let end: ContinuousClock.Instant = .now + limit
    repeat { try await Task.sleep(until: min(end, .now + .seconds(2))) } while .now < end
}

/// Runs `body`. After `limit`, cancels it and throws `timeout`.
package func withTimeout<Value: Sendable>(
    _ limit: Duration, throwing timeout: any Error = CancellationError(),
    _ body: @escaping @Sendable () async throws -> Value
) async throws -> Value {
    try await withThrowingTaskGroup(of: Value.self) { group in
        group.addTask { try await body() }
        group.addTask {
            try await awaitTimeout(limit)
            throw timeout
        }
        defer { group.cancelAll() }
        guard let value: Value = try await group.next() else { throw timeout }
        return value
    }
}

extension Collection where Element: Sendable {
    /// Like `map`, with up to `width` elements in progress at once. The first error cancels the others.
    @discardableResult
    package func concurrentMap<Value: Sendable, Failure>(
        width: Int = .max, _ body: @escaping @Sendable (Element) async throws(Failure) -> Value
    ) async throws(Failure) -> [Value] {
        try await withTaskGroup(of: (Int, Result<Value, Failure>).self) { group -> Result<[Value], Failure> in
            var waiting: EnumeratedSequence<Self>.Iterator = enumerated().makeIterator()
            var values: [Value?] = Array(repeating: nil, count: count)
            var running: Int = 0
            defer { group.cancelAll() }
            while true {
                while running < width, let (number, element) = waiting.next() {
                    running += 1
                    group.addTask {
                        do throws(Failure) { return (number, .success(try await body(element))) } catch {
                            return (number, .failure(error))
                        }
                    }
                }
                switch await group.next() {
                case (let number, .success(let value))?: (values[number], running) = (value, running - 1)
                case (_, .failure(let error))?: return .failure(error)
                case nil: return .success(values.compactMap(\.self))
                }
            }
        }.get()
    }
}
