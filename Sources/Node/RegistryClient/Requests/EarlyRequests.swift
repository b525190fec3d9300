import LinuxSystem

/// Requests that begin before their step of a pull, so that they share a round trip with an earlier step. Each result
/// serves one caller. Without one, the step makes its own request. Thread-safe.
package final class EarlyRequests<Key: Hashable & Sendable, Value: Sendable>: Sendable {
    package typealias Outcome = Result<Value, RegistryError>

    private struct Request {
        let task: Task<Outcome, Never>
        let end: ContinuousClock.Instant
    }

    /// One for each image whose pull is beginning.
    private static var limit: Int { 32 }

    private let lifetime: Duration
    private let requests = Monitor<[Key: Request]>([:])

    /// - Parameter lifetime: a request that nobody has taken by then is cancelled and forgotten.
    package init(lifetime: Duration) { self.lifetime = lifetime }

    /// Replaces an earlier request with this key.
    package func begin(_ key: Key, _ request: @escaping @Sendable () async throws(RegistryError) -> Value) {
        let end = ContinuousClock.now + lifetime
        let hasBegun = requests.withLock { requests in
            requests.removeValue(forKey: key)?.task.cancel()
            guard requests.count < Self.limit else { return false }
            requests[key] = Request(task: Task { await RegistryError.catching(request) }, end: end)
            return true
        }
        guard hasBegun else { return }
        // The timer must not hold the task: a finished task keeps its result and its stack, some 20 KiB for a request.
        Task { [requests] in
            try await Task.sleep(until: end)
            requests.withLock { if $0[key]?.end == end { $0.removeValue(forKey: key)?.task.cancel() } }
        }
    }

    /// Waits for the result. Nil if there is no such request. Cancelling the caller cancels the request.
    package func take(_ key: Key) async -> Outcome? {
        guard let task = requests.withLock({ $0.removeValue(forKey: key)?.task }) else { return nil }
        return await withTaskCancellationHandler {
            await task.value
        } onCancel: {
            task.cancel()
        }
    }
}

extension RegistryError {
    package static func catching<Value>(
        _ request: () async throws(RegistryError) -> Value
    ) async -> Result<Value, RegistryError> {
        do throws(RegistryError) { return .success(try await request()) } catch { return .failure(error) }
    }
}
