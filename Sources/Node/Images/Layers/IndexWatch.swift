import Concurrency
import LinuxSystem

/// Looks for the lazy index of a layer while that is downloaded. Once the gate takes the index, it discards the draft,
/// and the download's next attempt finds the layer.
struct IndexWatch: Sendable {
    /// Compressed bytes that must be left. With fewer, a lazy start would not be ready much sooner.
    static let minRemaining: UInt64 = 256 << 20

    var backoff = Backoff(first: .seconds(2), limit: .seconds(8), jitter: 0.5)
    /// Returns whether another look may help.
    let look: @Sendable () async -> Bool

    /// A look that has begun is completed before this returns, so that no pull opens a layer without its checkpoints.
    func during(_ download: () async throws -> Bool) async throws -> Bool {
        let watcher = Task {
            var delays: Backoff = backoff
            repeat { try await Task.sleep(for: delays.next()) } while await Task(operation: { await look() }).value
        }
        let result: Result<Bool, any Error>
        do { result = .success(try await download()) } catch { result = .failure(error) }
        watcher.cancel()
        _ = await watcher.result
        return try result.get()
    }
}
