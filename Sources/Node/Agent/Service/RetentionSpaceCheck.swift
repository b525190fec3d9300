import ControlAPI
import Eviction
import ImageState
import Images
import Settings

/// The doctor's check of a holder whose disk has no room for its budget.
enum RetentionSpaceCheck {
    /// How far `SpaceMarks.stop` lies above `quota.minFree` at most.
    private static let marginPercent: Int = 6

    @ImageActor
    static func checks(of images: ImageService) -> [DoctorCheck] {
        guard let (usable, budget) = images.retention?.spaceShortage() else { return [] }
        return [check(usable: usable, budget: budget, quota: images.space.quota)]
    }

    static func check(usable: UInt64, budget: UInt64, quota: AgentSettings.Quota) -> DoctorCheck {
        let free: Int = quota.minFreePercent > 0 ? min(100, quota.minFreePercent + Self.marginPercent) : 2
        let isLimited: Bool = quota.highWaterBytes > 0
        return DoctorCheck(
            name: "retention space", status: .warn,
            found: "only \(usable >> 20) of \(budget >> 20) MiB of cluster.retain can be used, since retention leaves "
                + "up to \(free) % of the disk free" + (isLimited ? " and the cache below 90% of quota.highWater" : ""),
            advice:
                "only the kubelet removes containerd's unused images, by default once 85 % of the disk is used: set "
                + "its imageGCHighThresholdPercent below \(100 - free) by the budget's part of the disk, or set its "
                + "imageMaximumGCAge; remove other unused images with chunkctl image rm; or use a larger disk")
    }
}
