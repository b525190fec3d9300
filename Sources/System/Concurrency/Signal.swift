import Synchronization

/// Wakes tasks that wait for a change. Thread-safe.
///
/// Take `generation`, check the condition, and call `wait(after:)` with that generation. So a change in between is not
/// missed.
package final class Signal: Sendable {
    private struct State {
        var generation: UInt64 = 0
        var next: UInt64 = 0
        var waiting: [UInt64: CheckedContinuation<Void, Never>] = [:]
        /// Tasks that were cancelled before they began to wait.
        var cancelled: Set<UInt64> = []
    }

    private let state = Mutex(State())

    package init() {}

    package var generation: UInt64 { state.withLock { $0.generation } }

    /// Reports a change.
    package func wake() {
        let waiting = state.withLock { state in
            state.generation += 1
            defer { state.waiting = [:] }
            return state.waiting.values
        }
        for continuation in waiting { continuation.resume() }
    }

    /// Returns after the next change, at once if there was one since, or when cancelled.
    package func wait(after generation: UInt64) async {
        let id = state.withLock { state in
            state.next += 1
            return state.next
        }
        await withTaskCancellationHandler {
            await withCheckedContinuation { (continuation: CheckedContinuation<Void, Never>) in
                let isOver = state.withLock { state in
                    if state.cancelled.remove(id) != nil || state.generation != generation { return true }
                    state.waiting[id] = continuation
                    return false
                }
                if isOver { continuation.resume() }
            }
        } onCancel: {
            let continuation = state.withLock { state in
                let continuation = state.waiting.removeValue(forKey: id)
                if continuation == nil { state.cancelled.insert(id) }
                return continuation
            }
            continuation?.resume()
        }
        state.withLock { _ = $0.cancelled.remove(id) }
    }

    /// Waits until `condition` holds, which is checked after each change. False when `limit` has passed, or the task is
    /// cancelled.
    @discardableResult
    package func wait(atMost limit: Duration? = nil, until condition: () -> Bool) async -> Bool {
        let deadline: ContinuousClock.Instant? = limit.map { .now + $0 }
        while true {
            let seen: UInt64 = generation
            if condition() { return true }
            if Task.isCancelled { return false }
            if let deadline {
                guard deadline > .now else { return false }
                await wait(after: seen, atMost: deadline - .now)
            } else {
                await wait(after: seen)
            }
        }
    }

    /// Waits like `wait(after:)`, for `limit` at most.
    package func wait(after generation: UInt64, atMost limit: Duration) async {
        await withTaskGroup(of: Void.self) { group in
            group.addTask { await self.wait(after: generation) }
            // If the sleep is cancelled, the change came first.
            group.addTask { try? await awaitTimeout(limit) }
            await group.next()
            group.cancelAll()
        }
    }
}
