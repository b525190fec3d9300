/// Downloaded bytes by kind of source.
package struct Downloads: Equatable, Sendable {
    package var registry: UInt64
    package var peers: UInt64
    package var stores: UInt64

    package init(registry: UInt64 = 0, peers: UInt64 = 0, stores: UInt64 = 0) {
        (self.registry, self.peers, self.stores) = (registry, peers, stores)
    }

    /// Wraps around, because a peer can report any number.
    mutating func add(_ other: Downloads) {
        registry &+= other.registry
        peers &+= other.peers
        stores &+= other.stores
    }
}

/// Downloads in each ten seconds of the last 30 minutes. Intervals are numbered by Unix time, so those of different
/// nodes can be added.
package struct TrafficHistory: Sendable {
    package static let intervalSeconds: UInt64 = 10
    package static let maxIntervals: Int = 180

    /// Idle intervals are omitted.
    package private(set) var intervals: [UInt64: Downloads] = [:]
    private var last: Downloads = Downloads()

    package init() {}

    /// The numbers of the intervals that are kept at a given time.
    package static func window(unixSeconds: UInt64) -> ClosedRange<UInt64> {
        let current: UInt64 = unixSeconds / intervalSeconds
        return (current - min(current, UInt64(maxIntervals - 1)))...current
    }

    /// Adds the growth of `totals` since the last call to the current interval.
    package mutating func record(_ totals: Downloads, unixSeconds: UInt64) {
        let window: ClosedRange<UInt64> = Self.window(unixSeconds: unixSeconds)
        intervals = intervals.filter { window.contains($0.key) }
        let growth: Downloads = Downloads(
            registry: max(totals.registry, last.registry) - last.registry,
            peers: max(totals.peers, last.peers) - last.peers, stores: max(totals.stores, last.stores) - last.stores)
        guard growth != Downloads() else { return }
        intervals[window.upperBound, default: Downloads()].add(growth)
        last.add(growth)
    }
}
