import Synchronization

/// Runs work with a time limit. After the limit the caller continues, even if a thread still hangs on a dead disk.
package enum Bounded {
    package static func run<Value: Sendable>(
        _ limit: Duration, _ body: @escaping @Sendable () async throws -> Value
    ) async throws -> Value {
        let outcome = Mutex<CheckedContinuation<Value, any Error>?>(nil)
        let end: @Sendable (Result<Value, any Error>) -> Void = { result in
            outcome.withLock { $0.take() }?.resume(with: result)
        }
        return try await withCheckedThrowingContinuation { continuation in
            outcome.withLock { $0 = continuation }
            let work = Task {
                do { end(.success(try await body())) } catch { end(.failure(error)) }
            }
            Task {
                try await Task.sleep(for: limit)
                end(.failure(ToolError("deadline", "timed out after \(limit)")))
                work.cancel()
            }
        }
    }
}
