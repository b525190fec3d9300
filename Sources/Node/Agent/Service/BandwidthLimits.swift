import Cluster
import ControlAPI
import FetchScheduling
import Fetching
import Logging
import PeerNetwork
import Settings
import Synchronization

/// The bandwidth limits in force. Those of the configuration apply until a call changes them. Thread-safe.
final class BandwidthLimits: Sendable {
    private let limits: Mutex<LimitsReply> = Mutex(LimitsReply())
    private let fetchQueue: FetchEventQueue
    private let cluster: ClusterNode?
    private let logger: Logger

    /// Applies the configured limits.
    init(_ settings: AgentSettings, fetchQueue: FetchEventQueue, cluster: ClusterNode?, logger: Logger) {
        (self.fetchQueue, self.cluster, self.logger) = (fetchQueue, cluster, logger)
        limits.withLock { limits in
            limits.downloadBytesPerSecond = settings.limits.downloadBytesPerSecond
            limits.registryBytesPerSecond = settings.limits.registryBytesPerSecond
            limits.prefetchBytesPerSecond = settings.limits.prefetchBytesPerSecond
            // The cluster applies these two itself when it starts.
            limits.uploadBytesPerSecond = settings.cluster.uploadBytesPerSecond
            limits.uploadPerPeerBytesPerSecond = settings.cluster.uploadBytesPerSecondPerPeer
            fetchQueue.post(.rates(Self.downloads(limits)))
        }
    }

    /// Applies the limits that a new configuration changes. All others stay, including those that a call has set.
    func reload(_ new: AgentSettings, changedFrom old: AgentSettings) {
        func change(_ rate: KeyPath<AgentSettings, UInt64?>) -> UInt64? {
            new[keyPath: rate] == old[keyPath: rate] ? nil : new[keyPath: rate] ?? 0
        }
        var request = LimitsRequest()
        request.downloadBytesPerSecond = change(\.limits.downloadBytesPerSecond)
        request.registryBytesPerSecond = change(\.limits.registryBytesPerSecond)
        request.prefetchBytesPerSecond = change(\.limits.prefetchBytesPerSecond)
        if cluster != nil {
            request.uploadBytesPerSecond = change(\.cluster.uploadBytesPerSecond)
            request.uploadPerPeerBytesPerSecond = change(\.cluster.uploadBytesPerSecondPerPeer)
        }
        // The settings have already passed the checks that a request has to pass.
        do { _ = try apply(request) } catch {
            logger.error("bandwidth limits not applied", metadata: ["error": "\(error)"])
        }
    }

    func apply(_ request: LimitsRequest) throws(ControlError) -> LimitsReply {
        if request.isEmpty { return limits.withLock { $0 } }
        try check(request)
        let reply = limits.withLock { limits in
            let old = limits
            limits.apply(request)
            // The changes are sent under the lock. So after two calls at once, the reported limits are the ones in
            // force.
            if Self.downloads(limits) != Self.downloads(old) { fetchQueue.post(.rates(Self.downloads(limits))) }
            if Self.uploads(limits) != Self.uploads(old) { cluster?.change(Self.uploads(limits)) }
            return limits
        }
        func text(_ rate: UInt64?) -> Logger.MetadataValue { "\(rate.map(String.init) ?? "none")" }
        logger.notice(
            "bandwidth limits changed, in bytes per second",
            metadata: [
                "download": text(reply.downloadBytesPerSecond), "registry": text(reply.registryBytesPerSecond),
                "prefetch": text(reply.prefetchBytesPerSecond), "upload": text(reply.uploadBytesPerSecond),
                "uploadPerPeer": text(reply.uploadPerPeerBytesPerSecond),
            ])
        return reply
    }

    private func check(_ request: LimitsRequest) throws(ControlError) {
        let least = AgentSettings.Limits.leastBytesPerSecond
        for (name, rate) in [
            ("downloadBytesPerSecond", request.downloadBytesPerSecond),
            ("registryBytesPerSecond", request.registryBytesPerSecond),
        ] {
            if let rate, rate != 0, rate < least {
                throw ControlError(
                    .invalidRequest, "\(name): expected 0 (none) or at least \(least), found \(rate)",
                    hint: "at a lower rate, reads would time out")
            }
        }
        let namesUploads = request.uploadBytesPerSecond != nil || request.uploadPerPeerBytesPerSecond != nil
        if namesUploads, cluster == nil {
            throw ControlError(
                .conflict, "nothing is uploaded: chunkd has no certificate",
                hint: "set cluster.certFile, docs/operate/peers.md")
        }
    }

    private static func downloads(_ limits: LimitsReply) -> DownloadLimits {
        DownloadLimits(
            total: limits.downloadBytesPerSecond, registry: limits.registryBytesPerSecond,
            prefetch: limits.prefetchBytesPerSecond)
    }

    private static func uploads(_ limits: LimitsReply) -> UploadLimits {
        UploadLimits(
            bytesPerSecond: limits.uploadBytesPerSecond, bytesPerSecondPerPeer: limits.uploadPerPeerBytesPerSecond)
    }
}
