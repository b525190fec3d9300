import ChunkCore
import ControlAPI
import Gossip

/// A finished survey, and its conversion to the control API's reply.
struct SurveyResult: Sendable {
    /// Limit of per-node rows in a reply, for all images together, and again for all preheat entries.
    static let maxRows: Int = 32_768

    /// The first node is this one.
    var tally: ClusterTally
    var unanswered: [UnansweredNode] = []
    /// This node's preheat list.
    var entries: [PreheatStatus] = []
    var lookups: [String: ImageLookup.Outcome] = [:]
    let began: ContinuousClock.Instant = .now

    /// The references that may stand for images which are otherwise unidentified.
    func referencesToLookUp(for filter: [String]) -> Set<String> {
        var references: Set<String> = []
        if tally.images.values.contains(where: { $0.manifest == nil }) {
            references.formUnion(filter.filter { DigestPrefix($0) == nil })
        }
        let listed: Set<String> = Set(entries.map(\.reference))
        for slot in tally.preheat.keys {
            guard let id = slot.image else { continue }
            let known: [String] = tally.images[id]?.references ?? []
            if slot.listLength != entries.count {
                if known.isEmpty { references.formUnion(listed) }
            } else if !known.contains(entries[slot.position].reference) {
                references.insert(entries[slot.position].reference)
            }
        }
        return references
    }

    func reply(for filter: [String]) -> ClusterReply {
        var reply: ClusterReply = ClusterReply(node: tally.nodes[0].name)
        reply.ageSeconds = began.duration(to: .now) / .seconds(1)
        reply.nodes = tally.nodes.map(Self.row).sorted { $0.name < $1.name }
        reply.unanswered = unanswered
        let counters: [WritableKeyPath<ClusterCounters, UInt64>] = [
            \.traffic.registryBytes, \.traffic.peerBytes, \.traffic.storeBytes, \.traffic.neverNeededBytes,
            \.blockedReaders, \.failedReads, \.fetchErrors, \.cacheBytes, \.freeBytes,
        ]
        for counter in counters {
            reply.totals[keyPath: counter] = reply.nodes.reduce(0) { $0 &+ $1.counters[keyPath: counter] }
        }
        reply.saving = tally.nodes.reduce(Saving()) { $0 + Self.saving($1.summary) }
        let zones: [ZoneTraffic] = tally.zones.map { ZoneTraffic(from: $0.key.from, to: $0.key.to, bytes: $0.value) }
        reply.zoneTraffic = zones.sorted { ($0.from, $0.to) < ($1.from, $1.to) }
        reply.zones = Dictionary(grouping: tally.nodes, by: \.zone).map(Self.zone).sorted { $0.zone < $1.zone }
        reply.history = tally.window.map { interval in
            let bytes: Downloads = tally.history[interval] ?? Downloads()
            var sample: TrafficSample = TrafficSample(unixSeconds: interval * TrafficHistory.intervalSeconds)
            (sample.registryBytes, sample.peerBytes, sample.storeBytes) = (bytes.registry, bytes.peers, bytes.stores)
            return sample
        }
        let named: [WireID: ClusterImage] = namedImages()
        reply.images = images(named.filter { Self.matches(filter, $0.value) })
        let wanted: Set<String> = Set(filter)
        reply.preheat = PreheatMatcher(result: self, references: named.mapValues(\.references)).rows { reference in
            filter.isEmpty || reference.map { wanted.contains($0) } == true
        }
        return reply
    }

    /// A node of an older release counts from its start.
    private static func saving(_ summary: NodeReport.Summary) -> Saving {
        Saving(
            sentBytes: summary.lifetime?.sent ?? summary.downloads.registry,
            plainBytes: summary.lifetime?.plain ?? summary.wire.plainPulls)
    }

    private static func zone(_ name: String, _ nodes: [ClusterTally.Node]) -> ZoneBytes {
        var zone = ZoneBytes(zone: name, nodeCount: nodes.count)
        for summary in nodes.map(\.summary) {
            let wire = summary.wire
            zone.plainPullBytes &+= wire.plainPulls
            zone.originBytes &+= summary.downloads.registry &+ summary.downloads.stores
            zone.sameZoneBytes &+= wire.peers - wire.otherZones
            zone.otherZoneBytes &+= wire.otherZones
        }
        return zone
    }

    private static func row(_ node: ClusterTally.Node) -> ClusterNodeStat {
        let summary: NodeReport.Summary = node.summary
        var row: ClusterNodeStat = ClusterNodeStat(name: node.name, zone: node.zone, version: node.version)
        row.uptimeSeconds = summary.uptimeSeconds
        row.problems = summary.problems
        row.installerReason = summary.installerReason.isEmpty ? nil : summary.installerReason
        row.engine = summary.engine.isEmpty ? nil : summary.engine
        row.kernelDefect = summary.kernelDefect.isEmpty ? nil : summary.kernelDefect
        row.kernelFix = KernelDefect(code: summary.kernelDefect)?.fixedIn
        row.counters.traffic.registryBytes = summary.downloads.registry
        row.counters.traffic.peerBytes = summary.downloads.peers
        row.counters.traffic.storeBytes = summary.downloads.stores
        row.counters.traffic.neverNeededBytes = summary.neverNeededBytes
        row.counters.blockedReaders = summary.blockedReaders
        row.counters.failedReads = summary.failedReads
        row.counters.fetchErrors = summary.fetchErrors
        row.counters.cacheBytes = summary.cacheBytes
        row.counters.freeBytes = summary.freeBytes
        row.topPeers = summary.peers.map { PeerTraffic(node: $0.source, bytes: $0.bytes) }
        row.unlistedImages = node.unlistedImages
        if summary.isHolder, let budget = summary.budget {
            row.retention = RetentionBudget(budgetBytes: budget.bytes, usedBytes: budget.usedBytes)
        }
        return row
    }

    private static func row(_ retention: NodeReport.Retention?) -> ImageRetention {
        guard let retention else {
            return ImageRetention(copies: 0, wantedCopies: 0, retainedBytes: 0, reason: "not_requested")
        }
        return ImageRetention(
            copies: Int(retention.copies), wantedCopies: Int(retention.wantedCopies),
            retainedBytes: retention.retainedBytes, reason: retention.reason.isEmpty ? nil : retention.reason)
    }

    /// Every reported or looked-up image with its names, but without nodes.
    private func namedImages() -> [WireID: ClusterImage] {
        var named: [WireID: ClusterImage] = [:]
        for (id, image) in tally.images {
            var row: ClusterImage = ClusterImage(id: id.hex)
            (row.manifestDigest, row.references, row.rawBytes) = (
                image.manifest, image.references.sorted(), image.rawBytes
            )
            row.registryBytes = image.registryBytes == 0 ? nil : image.registryBytes
            named[id] = row
        }
        for (reference, outcome) in lookups {
            guard case .found(let ids) = outcome else { continue }
            for (id, manifest) in ids {
                var row: ClusterImage = named[id] ?? ClusterImage(id: id.hex)
                (row.manifestDigest, row.references) = (manifest, Set(row.references + [reference]).sorted())
                named[id] = row
            }
        }
        return named
    }

    private static func matches(_ filter: [String], _ image: ClusterImage) -> Bool {
        guard !filter.isEmpty else { return true }
        return filter.contains { text in
            if image.references.contains(text) { return true }
            guard let prefix = text.split(separator: "@").last.flatMap({ DigestPrefix($0) }) else { return false }
            return image.manifestDigest.map(prefix.matches) == true || image.id.hasPrefix(prefix.description)
        }
    }

    private func images(_ named: [WireID: ClusterImage]) -> [ClusterImage] {
        let total: Int = named.keys.reduce(0) { $0 + (tally.images[$1]?.suppliers.count ?? 0) }
        let limit: Int = total <= Self.maxRows ? total : Self.maxRows / named.count
        let hasRetention: Bool = tally.nodes.contains { $0.summary.budget != nil }
        let rows: [ClusterImage] = named.compactMap { id, image in
            guard let suppliers = tally.images[id]?.suppliers else { return nil }
            var row: ClusterImage = image
            (row.nodeCount, row.completeCount) = (suppliers.count, suppliers.count(where: \.isComplete))
            if hasRetention { row.retention = Self.row(tally.images[id]?.retention) }
            row.nodes = suppliers.sorted { $0.residentBytes < $1.residentBytes }.prefix(limit)
                .map { ImageHolder(node: tally.nodes[Int($0.node)].name, residentBytes: $0.residentBytes) }
            row.nodes.sort { ($0.residentBytes, $0.node) < ($1.residentBytes, $1.node) }
            return row
        }
        // "~" sorts after every reference.
        func order(_ image: ClusterImage) -> (String, String) { (image.references.first ?? "~", image.id) }
        return rows.sorted { order($0) < order($1) }
    }
}
