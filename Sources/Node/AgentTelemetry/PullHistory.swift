import ChunkCore
import ControlAPI
import LinuxSystem
import Synchronization

/// How long containerd's latest pulls took, and where their data came from. Thread-safe, never blocks for long.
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

        func isMount(of manifest: Digest) -> Bool { pull.manifestDigest == manifest && !pull.isByContainerd }

        func report(now: ContinuousClock.Instant) -> RecentPull {
            var pull: RecentPull = pull
            let waited: Duration = readWaits.values.reduce(readersSince.map { now - $0 } ?? .zero, +)
            if waited > .zero { pull.readWaitSeconds = waited / .seconds(1) }
            pull.readWaitSource = readWaits.filter { $0.key != nil }.max { $0.value < $1.value }?.key?.rawValue
            return pull
        }
    }

    static let capacity: Int = 64
    /// After this time without activity, a further request for an image belongs to another pull. The kubelet retries a
    /// pull after at most five minutes.
    private static let snapshotterPause: Duration = .seconds(330)
    private static let mirrorPause: Duration = .seconds(60)
    /// chunksnap repeats its request sooner than this while a pull waits.
    private static let delayPause: Duration = .seconds(5)

    /// The oldest first.
    private let entries: Mutex<[Entry]> = Mutex([])

    /// The pulls whose method is known, the newest first; nil if there are none.
    package var all: [RecentPull]? { all(now: .now) }

    func all(now: ContinuousClock.Instant) -> [RecentPull]? {
        let pulls: [RecentPull] = entries.withLock {
            $0.reversed().filter { !$0.isRunning }.map { $0.report(now: now) }
        }
        return pulls.isEmpty ? nil : pulls
    }

    /// Notes a request of the snapshotter. One pull can make several.
    package func begin(_ reference: String, _ manifest: Digest, now: ContinuousClock.Instant = .now) {
        entries.withLock { entries in
            if let index = Self.running(reference, manifest, in: entries) {
                if now - entries[index].lastActivity < Self.snapshotterPause {
                    entries[index].lastActivity = now
                    return
                }
                entries.remove(at: index)
            }
            Self.append(reference, manifest, .other, to: &entries, now: now)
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
            guard let index = entries.lastIndex(where: { $0.isMount(of: manifest) }),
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
                entries[index].readersSince = areWaiting && isLatest ? now : nil
                isLatest = false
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
            if let index = entries.lastIndex(where: { $0.pull.manifestDigest == manifest }),
                entries[index].pull.isByContainerd, now - entries[index].lastActivity < Self.mirrorPause
            {
                entries[index].lastActivity = now
            } else {
                Self.append(repository, manifest, .mirror, to: &entries, now: now)
            }
        }
    }

    /// Adds downloaded bytes to the image's latest pull, if it has one.
    package func count(_ bytes: UInt64, isFromPeer: Bool, of manifest: Digest, now: ContinuousClock.Instant = .now) {
        entries.withLock { entries in
            guard let index = entries.lastIndex(where: { $0.pull.manifestDigest == manifest }) else { return }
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
