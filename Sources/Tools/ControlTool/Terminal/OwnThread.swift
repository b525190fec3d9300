import LinuxSystem
import Synchronization

/// Runs blocking work on a thread of its own, outside the cooperative pool.
package enum OwnThread {
    package static func run<Value: Sendable>(_ body: @escaping @Sendable () throws -> Value) async throws -> Value {
        try await withCheckedThrowingContinuation { (continuation: CheckedContinuation<Value, any Error>) in
            do throws(SystemError) {
                try Thread.start("support") { continuation.resume(with: Result { try body() }) }
            } catch { continuation.resume(throwing: error) }
        }
    }
}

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
