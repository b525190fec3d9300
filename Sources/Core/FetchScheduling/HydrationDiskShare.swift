/// Limits hydration to a quarter of the disk's bandwidth, which it measures by timing syncs of what was hydrated.
///
/// A disk that others keep busy syncs more slowly, so hydration then takes less. A value that asks no clock.
package struct HydrationDiskShare: Sendable {
    /// Bytes per second that hydration may always take, since an incomplete image depends on the network.
    package static let minimumRate: UInt64 = 8 << 20
    /// Time from the first write after a sync to the next sync.
    private static let period: Duration = .seconds(1)
    private static let parts: Int = 4

    /// Bytes per second; nil until the disk has been slow.
    package private(set) var rate: UInt64?
    private var unsynced: (bytes: Int, since: Duration)?
    private var syncing: (bytes: Int, since: Duration)?

    package init() {}

    package mutating func noteWritten(_ bytes: Int, now: Duration) {
        unsynced = ((unsynced?.bytes ?? 0) + bytes, unsynced?.since ?? now)
    }

    /// Whether the caller must start a sync now, and call `endSync` after it.
    package mutating func beginSync(now: Duration) -> Bool {
        guard syncing == nil, let (bytes, since) = unsynced, now - since >= Self.period else { return false }
        (syncing, unsynced) = ((bytes, now), nil)
        return true
    }

    package mutating func endSync(now: Duration) {
        guard let (bytes, since) = syncing.take() else { return }
        let elapsed: Duration = max(now - since, .milliseconds(1))
        let share: UInt64 = max(Self.minimumRate, UInt64(Double(bytes) / (elapsed / .seconds(1))) / UInt64(Self.parts))
        // A short sync is mostly latency, so it shows only that the disk is at least this fast.
        rate = elapsed > Self.period / Self.parts ? share : rate.map { max($0, share) }
    }

    /// Forgets writes and a sync whose end will not be known.
    package mutating func cancelSync() { (syncing, unsynced) = (nil, nil) }

    /// Whether hydration must pause, since a sync takes much longer than the rate allows for.
    package func isBehind(now: Duration) -> Bool { syncing.map { now - $0.since > Self.period / 2 } ?? false }
}
