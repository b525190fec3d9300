import ChunkModel
import Synchronization

/// Makes background downloads of whole layers yield to readers and to other pulls, and a prefetch to readers. The
/// scheduler does not see these downloads. Thread-safe.
package final class PullPriority: Sendable {
    /// A struct, because a task-local value of this function type crashes in optimized builds of Swift 6.3.
    package struct Check: Sendable {
        let run: @Sendable (_ bytes: UInt64) async throws -> Void

        package init(_ run: @escaping @Sendable (_ bytes: UInt64) async throws -> Void) { self.run = run }
    }

    /// Marks the pulls of a task as background work. It is called before each piece, and throws to end the download.
    @TaskLocal package static var background: Check?

    private struct Pull: Equatable {
        let layers: [Digest]
        let isPrefetch: Bool
    }

    private static let pollInterval: Duration = .milliseconds(20)

    private let hasWaitingReaders: @Sendable () async -> Bool
    private let maxDelay: Duration
    /// The running pulls that are not in the background.
    private let awaited: Mutex<[Pull]> = Mutex([])

    /// - Parameter maxDelay: limit of one piece's wait, so that a pull that hangs does not stop all others.
    init(maxDelay: Duration = .seconds(10), hasWaitingReaders: @escaping @Sendable () async -> Bool) {
        (self.maxDelay, self.hasWaitingReaders) = (maxDelay, hasWaitingReaders)
    }

    /// Runs a pull of these layers.
    func pulling(_ layers: [Digest], isPrefetch: Bool, _ body: () async throws -> Void) async throws {
        guard Self.background == nil else { return try await body() }
        let pull = Pull(layers: layers, isPrefetch: isPrefetch)
        awaited.withLock { $0.append(pull) }
        defer { awaited.withLock { pulls in _ = pulls.firstIndex(of: pull).map { pulls.remove(at: $0) } } }
        try await body()
    }

    /// Waits until a piece may be requested. A layer stops being background work when another pull needs it.
    func admit(_ bytes: UInt64, of layer: Digest, isPrefetch: Bool) async throws {
        guard isPrefetch || Self.background != nil else { return }
        let deadline: ContinuousClock.Instant = .now + maxDelay
        while ContinuousClock.now < deadline {
            let pulls: [Pull] = awaited.withLock { $0 }.filter { !(isPrefetch && $0.isPrefetch) }
            if pulls.contains(where: { $0.layers.contains(layer) }) { return }
            if isPrefetch || pulls.isEmpty, await !hasWaitingReaders() { break }
            try await Task.sleep(for: Self.pollInterval)
        }
        try await Self.background?.run(bytes)
    }
}
