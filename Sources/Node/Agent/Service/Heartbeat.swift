import ControlAPI
import Downloads
import ImageState
import Images
import OCISpec
import RegistryClient

/// Reports progress at a steady rate, so that a client can tell a long wait from an agent that hangs.
struct Heartbeat: Sendable {
    /// Also the delay of the first report: a quick call has none.
    private static let interval: Duration = .seconds(1)

    private let reference: Reference?
    private let images: ImageService
    private let progress: ControlCall.Progress

    init(for reference: String, _ images: ImageService, _ progress: @escaping ControlCall.Progress) {
        (self.reference, self.images, self.progress) = (try? Reference(reference), images, progress)
    }

    /// Sends a report at once, with the reason for any delay.
    func send(_ report: ProgressReport) {
        var report: ProgressReport = report
        report.retryReason = reference.flatMap { images.stalls.error(of: $0.name) }
        switch reference.flatMap(images.dependencies.registry.delay) {
        case .rateLimit?: report.phase = "rateLimit"
        case .download(let download)? where report.phase == "resolve":
            report.phase = download.isOwn ? "pull" : "digests"
            (report.doneBytes, report.totalBytes) = (download.doneBytes, download.totalBytes)
        case .download?, nil: break
        }
        progress(report)
    }

    /// Sends the `current` report for as long as `body` runs.
    func sending<Value>(
        _ current: @escaping @Sendable () -> ProgressReport, during body: () async throws -> Value
    ) async rethrows -> Value {
        let ticks: Task<Void, Never> = Task {
            while (try? await Task.sleep(for: Self.interval)) != nil { send(current()) }
        }
        defer { ticks.cancel() }
        return try await body()
    }
}

extension ProgressReport {
    init(_ download: DownloadStatus) {
        self.init("pull", done: download.doneBytes, of: download.totalBytes)
        (source, secondsLeft) = (download.source, download.secondsLeft)
    }

    /// A report of a phase that does not count chunks.
    init(_ phase: String, done: UInt64 = 0, of total: UInt64 = 0) {
        self.init(phase: phase, doneChunks: 0, totalChunks: 0, doneBytes: done, totalBytes: total)
    }
}
