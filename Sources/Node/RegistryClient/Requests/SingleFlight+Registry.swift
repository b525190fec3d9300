import Concurrency

extension SingleFlight.Flight {
    /// Waits even if the caller is cancelled, so that a cancellation is never taken for a failure to authenticate.
    func finish() async throws(RegistryError) -> Value {
        do { return try await Task { try await wait() }.value } catch { throw error as? RegistryError ?? .cancellation }
    }
}
