import LinuxSystem

/// The amounts of free space at which caches are evicted.
///
/// `quota.minFree` equals the kubelet's thresholds by default, so eviction must begin earlier.
package struct SpaceMarks: Equatable, Sendable {
    /// Headroom that is enough for a small cache: several checks' worth of writes to a fast disk.
    private static let smallHeadroom: UInt64 = 4 << 30

    /// `quota.minFree`, in bytes.
    package let minimum: UInt64
    /// Eviction begins below this: five percentage points above `minimum`. On a large disk that others have filled,
    /// evicting a small cache that early would gain nothing, so the headroom is at most the size of the cache.
    package let start: UInt64
    /// Eviction stops here, one point higher, so that it does not run at every check.
    package let stop: UInt64

    /// Nil if eviction for free space is off.
    package init?(total: UInt64, minFreePercent: Int, cachedBytes: UInt64) {
        guard minFreePercent > 0 else { return nil }
        let point: UInt64 = total / 100
        minimum = point * UInt64(minFreePercent)
        start = minimum + min(5 * point, max(Self.smallHeadroom, cachedBytes))
        stop = start + point
    }

    /// The free bytes that a volume must leave. A kubelet that starts pods below `quota.minFree` has a lower threshold,
    /// and its other default is two thirds of that.
    static func floorForVolumes(_ space: FileSystemSpace, minFreePercent: Int) -> UInt64 {
        let minimum = space.total / 100 * UInt64(minFreePercent)
        return space.free < minimum ? minimum / 3 * 2 : minimum
    }

    /// Bytes to evict if only `free` bytes are left.
    package func excess(free: UInt64) -> UInt64 { free < start ? stop - free : 0 }
}
