import ChunkCore
import ControlAPI
import LinuxSystem
import Synchronization

/// How long containerd's latest pulls and the mounts of pods' volumes took, and where their data came from. Thread-safe,
/// never blocks for long.
package final class PullHistory: Sendable {
    private struct Entry {
        var pull: RecentPull
        let began: ContinuousClock.Instant
        var lastActivity: ContinuousClock.Instant
        /// Whether the snapshotter is still working on it. Its method is not known until then.
        var isRunning: Bool
        /// When the pull was last told to wait for a slow source.
        var delayedAt: ContinuousClock.Instant?
        /// Set while reads wait. The time before it is in `readWaits`.
        var readersSince: ContinuousClock.Instant?
        var readWaits: [RecentPull.Supplier?: Duration] = [:]
        /// Set for a volume, whose `reference` is the UID of its pod.
        var volumeBytes: UInt64?

        func isMount(of manifest: Digest) -> Bool { pull.manifestDigest == manifest && !pull.isByContainerd }

        func report(now: ContinuousClock.Instant) -> RecentPull {
            var pull: RecentPull = pull
            var waits: [RecentPull.Supplier?: Duration] = readWaits
            if let readersSince { waits[nil, default: .zero] += now - readersSince }
            let waited: Duration = waits.values.reduce(.zero, +)
            if waited > .zero { pull.readWaitSeconds = waited / .seconds(1) }
            pull.readWaitSource = waits.max { $0.value < $1.value }?.key?.rawValue
            return pull
        }
    }

    static let capacity: Int = 64
    /// Each repeats at most once a second, and the controller asks after ten.
    static let maxFallbacks: Int = 1024
    /// After this time without activity, a further request for an image belongs to another pull. The kubelet retries a
    /// pull after at most five minutes.
    private static let snapshotterPause: Duration = .seconds(330)
    private static let mirrorPause: Duration = .seconds(60)
    /// chunksnap repeats its request sooner than this while a pull waits.
    private static let delayPause: Duration = .seconds(5)

    /// The oldest first.
    private let entries: Mutex<[Entry]> = Mutex([])
    private let fallbacks: Mutex<[PullFacts.Fallback]> = Mutex([])

    /// containerd's pulls whose method is known, the newest first; nil if there are none.
    package var all: [RecentPull]? { all(now: .now) }

    func all(now: ContinuousClock.Instant) -> [RecentPull]? {
        let pulls: [RecentPull] = entries.withLock {
            $0.reversed().filter { !$0.isRunning && $0.volumeBytes == nil }.map { $0.report(now: now) }
        }
        return pulls.isEmpty ? nil : pulls
    }

    package var facts: PullFacts {
        let volumes = entries.withLock { entries in
            entries.filter { !$0.isRunning }.compactMap { entry in
                entry.volumeBytes.map { PullFacts.Volume(entry.report(now: .now), bytes: $0) }
            }
        }
        return PullFacts(pulls: all ?? [], fallbacks: fallbacks.withLock { $0 }, volumes: volumes)
    }

    /// Notes that a registry was unavailable, and that its answer from `age` ago was used instead.
    /// - Parameter reference: with the tag or the digest that was requested.
    package func noteFallback(_ reference: String, age: Duration) {
        let now = WallClock.seconds
        fallbacks.withLock { fallbacks in
            guard !fallbacks.contains(where: { $0.reference == reference && abs(now - $0.unixSeconds) < 1 }) else {
                return
            }
            if fallbacks.count == Self.maxFallbacks { fallbacks.removeFirst() }
            fallbacks.append(PullFacts.Fallback(reference, age: age, unixSeconds: now))
        }
    }

    /// Notes a request of the snapshotter. One pull can make several.
    /// - Parameter volumeBytes: the size of a volume, if this is a request of the CSI driver. `reference` is then the UID
    ///   of its pod.
    package func begin(
        _ reference: String, _ manifest: Digest, volumeBytes: UInt64? = nil, now: ContinuousClock.Instant = .now
    ) {
        entries.withLock { entries in
            if let index = Self.running(reference, manifest, in: entries) {
                if now - entries[index].lastActivity < Self.snapshotterPause {
                    entries[index].lastActivity = now
                    return
                }
                entries.remove(at: index)
            }
            Self.append(reference, manifest, .other, to: &entries, now: now)
            entries[entries.count - 1].volumeBytes = volumeBytes
        }
    }

    /// Notes that the image is mounted, or was left to containerd.
    package func finish(
        _ reference: String, _ manifest: Digest, as method: RecentPull.Method, reason: String?,
        now: ContinuousClock.Instant = .now
    ) {
        entries.withLock { entries in
            guard let index = Self.running(reference, manifest, in: entries) else { return }
            (entries[index].pull.method, entries[index].pull.reason) = (method, reason)
            (entries[index].isRunning, entries[index].lastActivity) = (false, now)
            if method != .containerd { entries[index].pull.seconds = (now - entries[index].began) / .seconds(1) }
        }
    }

    /// Notes that the image's pull has to wait for a slow source, or no longer.
    package func noteDelay(of manifest: Digest, isOver: Bool, now: ContinuousClock.Instant = .now) {
        entries.withLock { entries in
            guard let index = entries.lastIndex(where: { $0.isMount(of: manifest) && $0.volumeBytes == nil }),
                !isOver || entries[index].delayedAt != nil
            else { return }
            var entry: Entry = entries[index]
            if let last = entry.delayedAt, now - last < Self.delayPause {
                entry.pull.delaySeconds = (entry.pull.delaySeconds ?? 0) + (now - last) / .seconds(1)
            }
            (entry.delayedAt, entry.pull.isUnfinished) = isOver ? (nil, nil) : (now, true)
            entry.pull.seconds = (now - entry.began) / .seconds(1)
            entries[index] = entry
        }
    }

    /// Notes that the first read of the image begins to wait, or that one has got its chunk or an error.
    package func noteReaders(
        of manifest: Digest, areWaiting: Bool, servedBy supplier: RecentPull.Supplier? = nil,
        now: ContinuousClock.Instant = .now
    ) {
        entries.withLock { entries in
            var isLatest: Bool = true
            // A wait may have begun before the latest pull.
            for index in entries.indices.reversed() where entries[index].isMount(of: manifest) {
                if let since = entries[index].readersSince {
                    entries[index].readWaits[supplier, default: .zero] += now - since
                }
                let isVolume = entries[index].volumeBytes != nil
                entries[index].readersSince = areWaiting && (isLatest || isVolume) ? now : nil
                if !isVolume { isLatest = false }
            }
        }
    }

    /// Forgets a pull that has failed.
    package func abandon(_ reference: String, _ manifest: Digest) {
        entries.withLock { entries in
            if let index = Self.running(reference, manifest, in: entries) { entries.remove(at: index) }
        }
    }

    /// Notes that the mirror begins to download one of the image's layers.
    package func beginInMirror(_ repository: String, _ manifest: Digest, now: ContinuousClock.Instant = .now) {
        entries.withLock { entries in
            if let index = Self.latestPull(of: manifest, in: entries), entries[index].pull.isByContainerd,
                now - entries[index].lastActivity < Self.mirrorPause
            {
                entries[index].lastActivity = now
            } else {
                Self.append(repository, manifest, .mirror, to: &entries, now: now)
            }
        }
    }

    /// Adds downloaded bytes to the image's latest pull, if it has one, and to its volumes.
    package func count(_ bytes: UInt64, isFromPeer: Bool, of manifest: Digest, now: ContinuousClock.Instant = .now) {
        entries.withLock { entries in
            let latest = Self.latestPull(of: manifest, in: entries)
            for index in entries.indices
            where index == latest || entries[index].volumeBytes != nil && entries[index].isMount(of: manifest) {
                var entry: Entry = entries[index]
                if isFromPeer { entry.pull.peerBytes &+= bytes } else { entry.pull.originBytes &+= bytes }
                // A later prefetch of the image does not prolong its pull.
                if entry.pull.isByContainerd, now - entry.lastActivity < Self.mirrorPause {
                    (entry.pull.seconds, entry.lastActivity) = ((now - entry.began) / .seconds(1), now)
                }
                if entry.isRunning { entry.lastActivity = now }
                entries[index] = entry
            }
        }
    }

    private static func latestPull(of manifest: Digest, in entries: [Entry]) -> Int? {
        entries.lastIndex { $0.pull.manifestDigest == manifest && $0.volumeBytes == nil }
    }

    private static func running(_ reference: String, _ manifest: Digest, in entries: [Entry]) -> Int? {
        entries.lastIndex { $0.isRunning && $0.pull.manifestDigest == manifest && $0.pull.reference == reference }
    }

    private static func append(
        _ reference: String, _ manifest: Digest, _ method: RecentPull.Method, to entries: inout [Entry],
        now: ContinuousClock.Instant
    ) {
        if entries.count == capacity { entries.removeFirst() }
        let pull = RecentPull(
            reference: reference, manifestDigest: manifest, method: method, unixSeconds: WallClock.seconds)
        entries.append(Entry(pull: pull, began: now, lastActivity: now, isRunning: method == .other))
    }
}

extension RecentPull {
    fileprivate var isByContainerd: Bool { method == .containerd || method == .mirror }
}
