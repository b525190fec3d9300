import ChunkModel
import Concurrency
import LinuxSystem

/// Removes the metadata that failed mounts have stored. They leave no image, so eviction never reaches it.
@ImageActor
final class MetadataSweeper {
    /// Seconds between two sweeps, and the least age of what they remove.
    private static let interval: Double = 3600

    private var lastSweep: ContinuousClock.Instant = .now

    func sweepIfDue(_ parts: ImageDependencies, _ table: ImageTable, _ locks: ImageLocks) async {
        // A model's download can outlast the interval.
        guard lastSweep.duration(to: .now) >= .seconds(Self.interval), locks.neededLayers.isEmpty else { return }
        lastSweep = .now
        let images: Set<Digest> = Set(table.states.keys).union(locks.held.keys)
        let time: Double = WallClock.seconds - Self.interval
        await parts.disk.run { [content = parts.content] in content.removeAbandoned(before: time, images: images) }
    }
}
