import Synchronization

/// Counts the responses with status 429 or 503 to one request, including those that a retry hides. Thread-safe.
package final class ThrottleCount: Sendable {
    private let count: Atomic<Int> = Atomic(0)

    package init() {}

    package func increment() { count.add(1, ordering: .relaxed) }

    /// The responses since the last call.
    package func take() -> Int { count.exchange(0, ordering: .relaxed) }
}
