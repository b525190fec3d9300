import LinuxSystem

/// Runs rare blocking work on a thread of its own, outside the cooperative pool. Frequent work goes to a `WorkQueue`.
package enum OwnThread {
    /// Throws what `body` throws, or a `SystemError` if no thread can be started.
    package static func run<Value: Sendable>(
        named name: String = "blocking", stackSize: Int = 256 << 10, _ body: @escaping @Sendable () throws -> Value
    ) async throws -> Value {
        try await withCheckedThrowingContinuation { (continuation: CheckedContinuation<Value, any Error>) in
            do throws(SystemError) {
                try Thread.start(name, stackSize: stackSize) { continuation.resume(with: Result { try body() }) }
                    .detach()
            } catch { continuation.resume(throwing: error) }
        }
    }
}
