/// The times and rates of retention.
package struct RetentionLimits: Equatable, Sendable {
    /// How long a holder that does not answer keeps its share. It covers a reboot.
    package var grace = Duration.seconds(300)
    /// The grace period while most holders do not answer, which suggests a partition. The few that are left would
    /// otherwise evict most layers to make room for segments that they cannot download.
    package var partitionGrace = Duration.seconds(3600)
    /// How long an inventory counts as current: three polls and their timeouts.
    package var inventoryLifetime = Duration.seconds(45)
    /// The rate at which a holder downloads segments that another holder has: a quarter of 1 Gbit/s.
    package var repairBytesPerSecond = 32 << 20
    /// Repairs are so many times faster while holders are being replaced.
    static let replacementSpeedup = 4

    package init() {}
}
