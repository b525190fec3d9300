import ChunkCore
import Concurrency
import FetchScheduling
import Synchronization

/// Makes the tasks of full downloads wait as the node's `DownloadQueue` decides. Thread-safe.
package final class DownloadEngine: Sendable {
    private static let pollInterval: Duration = .milliseconds(20)

    /// By layer: the only operation that may use its draft. It outlives its request, so that a retry continues it.
    package let flights: SingleFlight<Digest, Void> = SingleFlight(idleTimeout: .seconds(60))
    /// By repository and pair: the downloads that only verify a stored layer.
    package let proofs = SingleFlight<String, Void>()
    /// Nil unless the mirror runs.
    package let localBlobs = Mutex<(any LocalBlobs)?>(nil)
    private let state = Mutex(DownloadQueue())
    private let changes = Signal()
    private let hasWaitingReaders: @Sendable () async -> Bool
    private let onAwaitedWork: @Sendable () -> Void
    private let maxDelay: Duration

    /// - Parameter maxDelay: limit of one piece's wait, so that a pull that hangs does not stop all others.
    /// - Parameter onAwaitedWork: is called whenever a download for a pod or a mount advances.
    package init(
        maxDelay: Duration = .seconds(10), hasWaitingReaders: @escaping @Sendable () async -> Bool,
        onAwaitedWork: @escaping @Sendable () -> Void = {}
    ) {
        self.onAwaitedWork = onAwaitedWork
        self.maxDelay = maxDelay
        self.hasWaitingReaders = hasWaitingReaders
    }

    package var queue: DownloadQueue { state.withLock { $0 } }

    /// Runs a pull of these layers.
    package func pulling(_ layers: [Digest], at priority: DownloadPriority, _ body: () async throws -> Void)
        async throws
    {
        update { $0.join(layers, at: priority) }
        defer { update { $0.leave(layers, at: priority) } }
        try await body()
        if !priority.isBackground { onAwaitedWork() }
    }

    /// Whether the download would start at once.
    func hasSlot(for download: DownloadQueue.Download) -> Bool {
        var trial: DownloadQueue = queue
        trial.add(download)
        return trial.writer(of: download.layer) != nil
    }

    /// Runs a download once it has a slot. If it writes a layer, only the layer's flight may call this.
    package func writing(_ download: DownloadQueue.Download, _ body: () async throws -> Void) async throws {
        update { $0.add(download) }
        defer { update { $0.remove(download.layer) } }
        guard await changes.wait(until: { queue.writer(of: download.layer) != nil }) else { throw CancellationError() }
        try await body()
    }

    /// Takes a slot for a download of the mirror, without waiting. Returns the call that frees it; nil if there is none.
    /// - Parameter repository: the full name, with the registry.
    package func mirrorSlot(for blob: Digest, of repository: String) -> (@Sendable () -> Void)? {
        guard state.withLock({ $0.beginMirroring(blob, of: repository) }) else { return nil }
        return { self.update { $0.endMirroring(blob, of: repository) } }
    }

    /// Waits until a piece may be requested, and returns the priority that its layer has then.
    func admitPiece(of layer: Digest, at own: DownloadPriority) async throws -> DownloadPriority {
        let deadline: ContinuousClock.Instant = .now + maxDelay
        while true {
            let priority: DownloadPriority = queue.priority(of: layer, atLeast: own)
            if !priority.isBackground { onAwaitedWork() }
            guard priority.isBackground, ContinuousClock.now < deadline else { return priority }
            if priority == .prefetch || !queue.delaysPreheating, await !hasWaitingReaders() { return priority }
            try await Task.sleep(for: Self.pollInterval)
        }
    }

    func waitUntilNeeded(_ layer: Digest) async throws {
        guard await changes.wait(until: { queue.isNeeded(layer) }) else { throw CancellationError() }
    }

    private func update(_ change: (inout DownloadQueue) -> Void) {
        state.withLock { change(&$0) }
        changes.wake()
    }
}
