import LinuxSystem

extension RegistryError {
    /// Whether the origin works, and asks for fewer requests.
    package var isThrottling: Bool { code == .rateLimited }
}

extension RegistryClient {
    /// Each refused request pauses by itself, so a fixed number of concurrent requests settles near the origin's rate.
    private static let waitBackoff = Backoff(first: .milliseconds(500), limit: .seconds(8), jitter: 0.5)

    /// Repeats a request whose failure would discard finished work, for as long as `mayPass` accepts its errors.
    /// It ends earlier at `retriesEnd`.
    package static func waiting<Value>(
        through mayPass: (RegistryError) -> Bool, atMost limit: Duration = .seconds(600),
        _ request: () async throws(RegistryError) -> Value
    ) async throws(RegistryError) -> Value {
        let end = min(retriesEnd ?? .now + limit, .now + limit)
        var backoff = waitBackoff
        while true {
            do throws(RegistryError) { return try await request() } catch {
                let pause = max(backoff.next(), error.retryAfter ?? .zero)
                guard mayPass(error), .now + pause < end else { throw error }
                guard (try? await Task.sleep(for: pause)) != nil else { throw .cancellation }
            }
        }
    }

    /// Runs one of many requests that fail together. It waits through throttling, and through an outage once any of them
    /// has succeeded. An origin that is down from the start is reported at once.
    package static func waiting<Value>(
        once hasBegun: Monitor<Bool>, _ request: () async throws(RegistryError) -> Value
    ) async throws(RegistryError) -> Value {
        let value = try await waiting(through: { $0.isThrottling || $0.isOutage && hasBegun.withLock { $0 } }, request)
        hasBegun.withLock { $0 = true }
        return value
    }
}
