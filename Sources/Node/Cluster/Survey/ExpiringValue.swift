import Concurrency
import Synchronization

/// A value that concurrent callers compute once, and that is freed when its lifetime ends. Thread-safe.
final class ExpiringValue<Value: Sendable>: Sendable {
    private let cached: Mutex<Value?> = Mutex(nil)
    private let flights: SingleFlight<Bool, Value> = SingleFlight()

    /// Throws only if the caller is cancelled.
    func value(_ compute: @escaping @Sendable () async -> (value: Value, lifetime: Duration)) async throws -> Value {
        try await flights.run(true) { [self] in
            if let value = cached.withLock({ $0 }) { return value }
            let (value, lifetime): (Value, Duration) = await compute()
            cached.withLock { $0 = value }
            Task {
                // This task is never cancelled.
                try? await Task.sleep(for: lifetime)
                self.cached.withLock { $0 = nil }
            }
            return value
        }
    }
}
