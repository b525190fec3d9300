import Concurrency
import LinuxSystem

/// Looks for the lazy index of a layer while that is downloaded. Once the gate takes the index, it discards the draft,
/// and the download is cancelled.
package struct IndexWatch: Sendable {
    package enum Finding { case notYet, never, replaced }

    /// Compressed bytes that must be left. With fewer, a lazy start would not be ready much sooner.
    static let minRemaining: UInt64 = 256 << 20

    package var backoff = Backoff(first: .seconds(2), limit: .seconds(8), jitter: 0.5)
    let look: @Sendable () async -> Finding

    /// A look that has begun is completed before this returns, so that no pull opens a layer without its checkpoints.
    /// - Returns: nil if the index has replaced the download.
    func during(_ download: @escaping @Sendable () async throws -> Bool) async throws -> Bool? {
        let running = Task { try await download() }
        let watcher = Task<Finding, any Error> {
            var delays: Backoff = backoff
            while true {
                try await Task.sleep(for: delays.next())
                let finding: Finding = await Task { await look() }.value
                if finding == .replaced { running.cancel() }
                if finding != .notYet { return finding }
            }
        }
        let result: Result<Bool, any Error> = await withTaskCancellationHandler {
            await running.result
        } onCancel: {
            running.cancel()
        }
        watcher.cancel()
        if case .success(.replaced) = await watcher.result { return nil }
        return try result.get()
    }
}
