import ChunkCore
import Concurrency
import ControlAPI
import Gossip
import Integrity
import LinuxSystem
import OCISpec
import PeerNetwork
import Synchronization
import Telemetry

/// The state of this node, including private names.
package struct LocalStatus: Sendable {
    let stat: StatReply
    let preheat: [PreheatStatus]
    let freeBytes: UInt64
    let plainPullBytes: UInt64
    let installerReason: String
    /// Nil unless this node knows of a holder.
    package var budget: RetentionBudget?
    /// By manifest digest.
    package var retention: [Digest: ImageRetention] = [:]
    /// The shared images of a mirror-only node.
    package var mirrored: [Digest: ImageIdentity]?

    package init(
        stat: StatReply, preheat: [PreheatStatus], freeBytes: UInt64, plainPullBytes: UInt64 = 0,
        installerReason: String = ""
    ) {
        self.installerReason = installerReason
        (self.stat, self.preheat, self.freeBytes, self.plainPullBytes) = (stat, preheat, freeBytes, plainPullBytes)
    }
}

/// How peers know a shared image.
package struct ImageIdentity: Sendable {
    let id: WireID
    /// The repository that made the image public; nil if it is private.
    let publicRepository: String?
}

extension ImageIdentity {
    /// - Parameter key: nil for a public image.
    package init(_ manifest: Digest, from repository: String, key: ManifestKey?) {
        self.init(id: .partSet(manifest, key: key), publicRepository: key == nil ? repository : nil)
    }
}

/// Builds this node's report, and decides what peers may see of it. Thread-safe.
final class NodeReporter: Sendable {
    /// However many members ask, a report is built at most this often.
    private static let lifetime: Duration = .milliseconds(250)

    let status: @Sendable () async -> LocalStatus
    private let cluster: ClusterNode?
    private let history: Mutex<TrafficHistory> = Mutex(TrafficHistory())
    private let encoded: ExpiringValue<[UInt8]> = ExpiringValue()

    init(cluster: ClusterNode?, status: @escaping @Sendable () async -> LocalStatus) {
        (self.cluster, self.status) = (cluster, status)
    }

    func record(_ traffic: TrafficStat) {
        history.withLock { $0.record(Downloads(traffic), unixSeconds: UInt64(max(0, WallClock.seconds))) }
    }

    func encodedForPeers() async throws -> [UInt8] {
        try await encoded.value { [self] in (report(await status(), isForPeers: true).encoded(), Self.lifetime) }
    }

    func report(_ status: LocalStatus, isForPeers: Bool) -> NodeReport {
        let shared: [Digest: ImageIdentity] = status.mirrored ?? cluster?.images.identities ?? [:]
        var report = NodeReport(status, shared: shared, isForPeers: isForPeers)
        record(status.stat.traffic)
        report.history = history.withLock { $0.intervals }
        let counters: ClusterMetrics? = cluster?.view.clusterMetrics
        report.summary.wire = NodeReport.Wire(
            plainPulls: status.plainPullBytes, peers: counters?.receivedWireBytes.value ?? 0,
            otherZones: counters?.crossZoneBytes.value ?? 0)
        guard let cluster else { return report }
        let membership: Membership = cluster.view.state.withLock { $0.membership }
        var peers: [String: UInt64] = [:]
        var zones: [String: UInt64] = [:]
        for (peer, bytes) in cluster.client.receivedBytes.mapValues(\.all).merging(
            cluster.transfers.client.receivedBytes.mapValues(\.all), uniquingKeysWith: +)
        {
            peers[peer.text] = bytes
            if let zone = membership.member(peer)?.record.zone { zones[zone, default: 0] += bytes }
        }
        report.summary.peers = Self.largest(NodeReport.maxPeers, of: peers)
        report.zones = Self.largest(NodeReport.maxZones, of: zones)
        return report
    }

    private static func largest(_ count: Int, of flows: [String: UInt64]) -> [NodeReport.Flow] {
        flows.sorted { ($1.value, $0.key) < ($0.value, $1.key) }.prefix(count)
            .map { NodeReport.Flow(source: $0.key, bytes: $0.value) }
    }
}

extension NodeReport {
    /// For peers, private images have only their id, and images that are not in `shared` are omitted.
    init(_ status: LocalStatus, shared: [Digest: ImageIdentity], isForPeers: Bool) {
        self.init()
        let stat: StatReply = status.stat
        summary.uptimeSeconds = UInt64(stat.uptimeSeconds)
        summary.downloads = Downloads(stat.traffic)
        summary.lifetime = stat.saving.map { Lifetime(sent: $0.sentBytes, plain: $0.plainBytes) }
        summary.neverNeededBytes = stat.traffic.neverNeededBytes
        summary.blockedReaders = stat.reads.blockedReaders
        summary.failedReads = stat.reads.denied
        summary.fetchErrors = stat.sources.reduce(stat.mirror?.failures ?? 0) { $0 + $1.errors }
        summary.cacheBytes = stat.cacheBytes + (stat.mirror?.cacheBytes ?? 0)
        summary.freeBytes = status.freeBytes
        (summary.engine, summary.kernelDefect) = (stat.reads.engine, stat.reads.kernelDefect ?? "")
        summary.installerReason = status.installerReason
        summary.budget = status.budget.map { Budget(bytes: $0.budgetBytes, usedBytes: $0.usedBytes) }
        summary.imageCount = UInt64(stat.images.count)
        summary.problems = Set(stat.problems.map(\.code)).sorted()

        func id(_ manifest: Digest) -> WireID? { shared[manifest]?.id ?? (isForPeers ? nil : WireID(manifest)) }
        preheat = status.preheat.map { entry in
            Preheat(
                Preheat.State(entry.state), image: entry.manifestDigest.flatMap { shared[$0]?.id },
                doneBytes: entry.doneBytes, totalBytes: entry.totalBytes)
        }
        for local in stat.images.sorted(by: { ($0.lastUsedUnixSeconds ?? 0) > ($1.lastUsedUnixSeconds ?? 0) }) {
            guard let id = id(local.manifestDigest) else { continue }
            // Its lower layers would count as a complete copy.
            if local.lowerLayersOnly == true, status.retention[local.manifestDigest] == nil { continue }
            var image: Image = Image(id: id, rawBytes: local.rawBytes, residentBytes: local.residentBytes)
            image.registryBytes = local.registryBytes ?? 0
            if !isForPeers {
                (image.manifest, image.references) = (local.manifestDigest, local.references)
            } else if let repository = shared[local.manifestDigest]?.publicRepository {
                image.manifest = local.manifestDigest
                // The same manifest may also have been pulled from a private repository.
                image.references = local.references.filter { (try? Reference($0))?.name == repository }
            }
            image.retention = status.retention[local.manifestDigest].map {
                Retention(
                    copies: UInt8(clamping: $0.copies), wantedCopies: UInt8(clamping: $0.wantedCopies),
                    retainedBytes: $0.retainedBytes, reason: $0.reason ?? "")
            }
            images.append(image)
        }
    }
}

extension Downloads {
    fileprivate init(_ traffic: TrafficStat) {
        self.init(registry: traffic.registryBytes, peers: traffic.peerBytes, stores: traffic.storeBytes)
    }
}

extension NodeReport.Preheat.State {
    fileprivate init(_ state: PreheatStatus.State) {
        switch state {
        case .notSelected: self = .notSelected
        case .pending: self = .pending
        case .downloading: self = .downloading
        case .ready: self = .ready
        case .failed: self = .failed
        }
    }
}
