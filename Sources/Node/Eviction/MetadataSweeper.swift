import Catalogue
import ChunkCore
import Concurrency
import Fetching
import ImageState
import LinuxSystem

/// Removes the metadata that failed mounts have stored. They leave no image, so eviction never reaches it.
@ImageActor
package final class MetadataSweeper {
    /// Seconds between two sweeps, and the least age of what they remove.
    private static let interval: Double = 3600

    private var lastSweep: ContinuousClock.Instant = .now

    package nonisolated init() {}

    package func sweepIfDue(_ evictor: Evictor) async {
        let (dependencies, table, locks): (ImageDependencies, ImageTable, ImageLocks) = (
            evictor.dependencies, evictor.table, evictor.locks
        )
        // A model's download can outlast the interval.
        guard lastSweep.duration(to: .now) >= .seconds(Self.interval), locks.neededLayers.isEmpty else { return }
        lastSweep = .now
        let time: Double = WallClock.seconds - Self.interval
        // An image is recorded before the gate opens it.
        for digest in (await evictor.recorder.attempt { try await $0.manifests() } ?? [:]).keys {
            guard table.states[digest] == nil, !locks.isBusy(digest) else { continue }
            await locks.exclusively(digest) {
                if await Self.isAbsent(digest, dependencies) { await evictor.forget(digest) }
            }
        }
        guard table.isComplete else { return }
        let images: Set<Digest> = Set(table.states.keys).union(locks.held.keys)
        await dependencies.disk.run { [content = dependencies.content] in
            content.removeAbandoned(before: time, images: images)
        }
    }

    private static func isAbsent(_ digest: Digest, _ dependencies: ImageDependencies) async -> Bool {
        do { return try await dependencies.gate.find(digest) == nil } catch { return false }
    }
}
