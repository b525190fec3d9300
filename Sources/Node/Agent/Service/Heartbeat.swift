import ControlAPI
import OCISpec
import RegistryClient

/// Reports progress at a steady rate, so that a client can tell a long wait from an agent that hangs.
struct Heartbeat: Sendable {
    /// Also the delay of the first report: a quick call has none.
    private static let interval: Duration = .seconds(1)

    /// Nil unless the call depends on the Hub.
    private let hub: RegistryClient?
    private let progress: ControlCall.Progress

    init(for reference: String, _ registry: RegistryClient, _ progress: @escaping ControlCall.Progress) {
        hub = (try? Reference(reference))?.isHub == true ? registry : nil
        self.progress = progress
    }

    /// Sends the `current` report for as long as `body` runs.
    func sending<Value>(
        _ current: @escaping @Sendable () -> ProgressReport, during body: () async throws -> Value
    ) async rethrows -> Value {
        let ticks: Task<Void, Never> = Task {
            while (try? await Task.sleep(for: Self.interval)) != nil {
                var report: ProgressReport = current()
                if hub?.hubRateLimitWait != nil { report.phase = "rateLimit" }
                progress(report)
            }
        }
        defer { ticks.cancel() }
        return try await body()
    }
}

extension ProgressReport {
    /// A report of a phase that does not count chunks.
    init(_ phase: String, done: UInt64 = 0, of total: UInt64 = 0) {
        self.init(phase: phase, doneChunks: 0, totalChunks: 0, doneBytes: done, totalBytes: total)
    }
}
