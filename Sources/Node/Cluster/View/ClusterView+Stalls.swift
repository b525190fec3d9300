import ChunkModel
import Synchronization

extension ClusterView {
    /// The pause of the one periodic task from which `OwnStalls` learns.
    func pauseWatchingForStalls(_ time: Duration) async {
        stalls.withLock { $0.noteTimer(due: now + time) }
        // If it is cancelled, the caller ends.
        try? await Task.sleep(for: time)
        stalls.withLock { $0.noteTimerEnded(now: now) }
    }

    /// See `OwnStalls.excuse`.
    @discardableResult
    func excuse(_ peer: NodeName, since start: Duration) -> Bool {
        stalls.withLock { $0.excuse(peer, since: start, now: now) }
    }

    /// Sends a request once more if it has failed while this node was stalled.
    func retryingAfterStall<Value>(_ request: () async throws -> Value) async throws -> Value {
        let start: Duration = now
        do { return try await request() } catch {
            guard !Task.isCancelled, stalls.withLock({ $0.wasStalled(since: start, now: now) }) else { throw error }
            return try await request()
        }
    }
}
