import LinuxSystem

/// Requests that begin before their step of a pull, so that they share a round trip with an earlier step. Each result
/// serves one caller. Without one, the step makes its own request. Thread-safe.
package final class EarlyRequests<Key: Hashable & Sendable, Value: Sendable>: Sendable {
    package typealias Outcome = Result<Value, RegistryError>

    /// One for each image whose pull is beginning.
    private static var limit: Int { 32 }

    private let lifetime: Duration
    private let tasks = Monitor<[Key: Task<Outcome, Never>]>([:])

    /// - Parameter lifetime: a request that nobody has taken by then is cancelled and forgotten.
    package init(lifetime: Duration) { self.lifetime = lifetime }

    /// Replaces an earlier request with this key.
    package func begin(_ key: Key, _ request: @escaping @Sendable () async throws(RegistryError) -> Value) {
        let task: Task<Outcome, Never>? = tasks.withLock { tasks in
            tasks.removeValue(forKey: key)?.cancel()
            if tasks.count < Self.limit { tasks[key] = Task { await RegistryError.catching(request) } }
            return tasks[key]
        }
        guard let task else { return }
        Task { [tasks, lifetime] in
            try await Task.sleep(for: lifetime)
            tasks.withLock { if $0[key] == task { $0.removeValue(forKey: key)?.cancel() } }
        }
    }

    /// Waits for the result. Nil if there is no such request. Cancelling the caller cancels the request.
    package func take(_ key: Key) async -> Outcome? {
        guard let task = tasks.withLock({ $0.removeValue(forKey: key) }) else { return nil }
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
