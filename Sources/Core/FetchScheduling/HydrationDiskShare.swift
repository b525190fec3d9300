/// Decides how much of a slow disk hydration takes. A value that asks no clock.
///
/// While others use the disk, it gets a quarter of the bandwidth, which is measured by timing syncs of what was hydrated.
/// Otherwise it gets all, in batches that are synced one by one, so that another program waits for one batch at most.
///
/// Timing syncs works on any file system and under cgroup limits, which block device statistics do not. Those tell only
/// whether others use the disk.
package struct HydrationDiskShare: Sendable {
    /// Bytes per second that hydration may always take, since an incomplete image depends on the network.
    package static let minimumRate: UInt64 = 8 << 20
    /// Time from the first write after a sync to the next sync.
    private static let period: Duration = .seconds(1)
    private static let parts: Int = 4
    /// The bytes of one sync on an idle disk: 67 ms at 125 MB/s.
    package static let batchBytes: Int = 8 << 20
    /// Time without a sync in each period. What the disk writes meanwhile comes from others.
    private static let probeTime: Duration = .milliseconds(100)
    /// Time for which the disk counts as busy after slow reads, which become fast as soon as hydration yields.
    private static let readerTime: Duration = .seconds(5)

    /// Bytes per second; nil until the disk has been slow, and while it is idle.
    package var rate: UInt64? { isIdle ? nil : busyRate }
    private var busyRate: UInt64?
    /// Whether the disk has been slow, and others left it alone at the last probe.
    private var isIdle: Bool = false
    private var probe: (activity: DiskActivity, since: Duration)?
    private var lastProbe: (activity: DiskActivity, end: Duration)?
    private var busyUntil: Duration = .zero
    private var unsynced: (bytes: Int, since: Duration)?
    private var syncing: (bytes: Int, since: Duration)?

    package init() {}

    package mutating func noteWritten(_ bytes: Int, now: Duration) {
        unsynced = ((unsynced?.bytes ?? 0) + bytes, unsynced?.since ?? now)
    }

    /// The bytes to request next. 0 while more than half of a batch is under way, so that ranges stay long.
    package func room(inFlight: Int, roundTripBytes: Int = 0) -> Int {
        guard isIdle else { return .max }
        let room: Int = Self.batchBytes + 2 * roundTripBytes - inFlight - (unsynced?.bytes ?? 0)
        return room < Self.batchBytes / 2 ? 0 : room
    }

    /// Whether the caller must start a sync now, and call `endSync` after it.
    /// - Parameter activity: reads the disk's counters. A disk without any counts as busy.
    package mutating func beginSync(now: Duration, activity: () -> DiskActivity? = { nil }) -> Bool {
        guard syncing == nil, let (bytes, since) = unsynced,
            now - since >= Self.period || isIdle && bytes >= Self.batchBytes / 2
        else { return false }
        if let probe {
            guard now - probe.since >= Self.probeTime else { return false }
            endProbe(activity(), now: now)
        }
        syncing = (bytes, now)
        unsynced = nil
        return true
    }

    private mutating func endProbe(_ activity: DiskActivity?, now: Duration) {
        isIdle = false
        guard let probe = probe.take(), let activity else { return }
        if activity.hasSlowReads(since: lastProbe?.activity ?? probe.activity) { busyUntil = now + Self.readerTime }
        isIdle = now >= busyUntil && !activity.hasWriters(since: probe.activity, elapsed: now - probe.since)
        lastProbe = (activity, now)
    }

    package mutating func endSync(now: Duration, activity: () -> DiskActivity? = { nil }) {
        guard let (bytes, since) = syncing.take() else { return }
        assert(probe == nil, "a probe has counted hydration's own writes")
        let elapsed: Duration = max(now - since, .milliseconds(1))
        let seconds: Double = elapsed / .seconds(1)
        let share: UInt64 = max(Self.minimumRate, UInt64(Double(bytes) / seconds) / UInt64(Self.parts))
        // A short sync is mostly latency, so it shows only that the disk is at least this fast.
        // That of one batch shows nothing, since it may fit into the burst of a throttled disk.
        if elapsed > Self.period / Self.parts {
            busyRate = share
        } else if !isIdle {
            busyRate = busyRate.map { max($0, share) }
        }
        guard busyRate != nil, lastProbe.map({ now - $0.end >= Self.period }) ?? true else { return }
        probe = activity().map { ($0, now) }
        if probe == nil { isIdle = false }
    }

    /// Forgets writes and a sync whose end will not be known.
    package mutating func cancelSync() { (syncing, unsynced) = (nil, nil) }

    /// Whether hydration must pause, since a sync takes much longer than the rate allows for.
    package func isBehind(now: Duration) -> Bool { syncing.map { now - $0.since > Self.period / 2 } ?? false }
}
