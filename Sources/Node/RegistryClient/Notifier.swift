import Synchronization

/// Wakes tasks that wait for a condition on shared state. Thread-safe.
final class Notifier: Sendable {
    private struct State {
        var next: UInt64 = 0
        var waiters: [UInt64: AsyncStream<Void>.Continuation] = [:]
    }

    private let state: Mutex<State> = Mutex(State())

    /// Makes all waiters check their conditions again. Never blocks.
    func notify() {
        for waiter in state.withLock({ Array($0.waiters.values) }) { waiter.yield() }
    }

    /// Waits until `condition` holds. False when `limit` has passed, or the task is cancelled.
    @discardableResult
    func wait(atMost limit: Duration? = nil, until condition: () -> Bool) async -> Bool {
        if condition() { return true }
        let (changes, waiter) = AsyncStream.makeStream(of: Void.self, bufferingPolicy: .bufferingNewest(1))
        let id: UInt64 = state.withLock { state in
            state.next += 1
            state.waiters[state.next] = waiter
            return state.next
        }
        let timer: Task<Void, Never>? = limit.map { limit in
            Task {
                try? await Task.sleep(for: limit)
                waiter.finish()
            }
        }
        defer {
            timer?.cancel()
            state.withLock { $0.waiters[id] = nil }
        }
        // The state may have changed before this waiter was registered.
        waiter.yield()
        for await _ in changes where condition() { return true }
        return false
    }
}
