import ChunkCore
import Concurrency

/// Keeps operations on an image apart, and protects images and layers that are in use from eviction.
@ImageActor
package final class ImageLocks {
    /// Images with an operation under way. Other operations on them wait.
    private var busy: Set<Digest> = []
    private var waiters: [Digest: [CheckedContinuation<Void, Never>]] = [:]
    /// Reports the end of each operation.
    private let idle: Signal = Signal()
    /// Number of calls of `waitUntilIdle` that are waiting.
    private(set) var waitingForIdle: Int = 0
    /// Images that are being fetched on request, with the number of requests. Collections skip them.
    package private(set) var held: [Digest: Int] = [:]
    /// The layers of each image that is being pulled or opened.
    package private(set) var neededLayers: [[Digest]] = []

    package nonisolated init() {}

    /// Runs `body` while no other operation on the image runs.
    package func exclusively<Value: Sendable>(
        _ digest: Digest, _ body: () async throws -> Value
    ) async rethrows -> Value {
        while busy.contains(digest) {
            await withCheckedContinuation { waiters[digest, default: []].append($0) }
        }
        busy.insert(digest)
        defer {
            busy.remove(digest)
            for waiter in waiters.removeValue(forKey: digest) ?? [] { waiter.resume() }
            idle.wake()
        }
        return try await body()
    }

    package func isBusy(_ digest: Digest) -> Bool { busy.contains(digest) }

    /// Waits until no operation runs on any of these images. False when `deadline` comes first.
    package func waitUntilIdle(_ digests: [Digest], until deadline: ContinuousClock.Instant) async -> Bool {
        waitingForIdle += 1
        defer { waitingForIdle -= 1 }
        while !busy.isDisjoint(with: digests) {
            guard .now < deadline, !Task.isCancelled else { return false }
            await idle.wait(after: idle.generation, atMost: deadline - .now)
        }
        return true
    }

    /// Protects an image from collections while `body` runs.
    package func holding<Value: Sendable>(
        _ digest: Digest, _ body: @Sendable () async throws -> Value
    ) async rethrows -> Value {
        held[digest, default: 0] += 1
        defer { held[digest] = held[digest].flatMap { $0 > 1 ? $0 - 1 : nil } }
        return try await body()
    }

    /// Protects layers from `Evictor.removeSpareLayers` while `body` runs.
    package func needing<Value: Sendable>(_ layers: [Digest], _ body: () async throws -> Value) async rethrows -> Value
    {
        neededLayers.append(layers)
        defer { if let at = neededLayers.firstIndex(of: layers) { neededLayers.remove(at: at) } }
        return try await body()
    }
}
