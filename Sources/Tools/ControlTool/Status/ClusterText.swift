import ChunkCore
import ControlAPI

/// The output of `stat --cluster` and `images --cluster` for people.
enum ClusterText {
    /// Limit of nodes that one table cell names.
    private static let maxNames: Int = 3

    static func stat(_ reply: ClusterReply) -> String {
        let unhealthy: [ClusterNodeStat] = reply.nodes.filter { !$0.problems.isEmpty }
        let healthy: [ClusterNodeStat] = reply.nodes.filter(\.problems.isEmpty)
        var health: String = "\(healthy.count) of \(reply.nodes.count + reply.unanswered.count) nodes healthy"
        if !unhealthy.isEmpty { health += ", \(unhealthy.count) with problems" }
        if !reply.unanswered.isEmpty { health += ", \(reply.unanswered.count) did not answer" }
        var rows: [[String]] = (unhealthy + healthy).map { node in
            let problems: String = node.problems.map(Wording.words).joined(separator: ", ")
            let identity: [String] = [node.name, node.zone.isEmpty ? "-" : node.zone, node.version]
            var figures: [String] = cells(node.counters)
            // Without its gate, a node knows only its downloads. Zeros would look like a full disk.
            if node.problems.contains("unresponsive") || node.problems.contains("gate_unavailable") {
                for column in 2..<figures.count { figures[column] = "-" }
            }
            return identity + figures + [problems.isEmpty ? "ok" : problems]
        }
        rows.append(["total", "", ""] + cells(reply.totals))
        let header: [String] = [
            "NODE", "ZONE", "VERSION", "REGISTRY", "PEERS", "BLOCKED", "ERRORS", "CACHE", "FREE",
            "HEALTH",
        ]
        var parts: [String] = [
            Table.pairs(
                StatText.saving(reply.saving) + [("health", health + StatText.caveat(reply.registryOutages))]
                    + StatText.outages(reply.registryOutages)),
            Table.render(header: header, rows: rows, right: Set(3...8)),
        ]
        if let table = installers(reply) { parts.append(table) }
        if let table = zones(reply.zones) { parts.append(table) }
        if let table = engines(reply.nodes) { parts.append(table) }
        if !unhealthy.isEmpty {
            parts.append("For details, run chunkctl stat and chunkctl doctor on the affected node.")
        }
        return (parts + footer(reply)).joined(separator: "\n\n")
    }

    /// A row for each reason why nodes are not set up.
    private static func installers(_ reply: ClusterReply) -> String? {
        let all: [(String, String?)] =
            reply.nodes.map { ($0.name, $0.installerReason) } + reply.unanswered.map { ($0.name, $0.installerReason) }
        var names: [String: [String]] = [:]
        for case (let name, let reason?) in all { names[reason, default: []].append(name) }
        let rows: [[String]] = names.sorted { $0.key < $1.key }.map { [list($0.value), $0.key] }
        return rows.isEmpty ? nil : Table.render(header: ["NOT SET UP", "REASON"], rows: rows)
    }

    /// The bytes that each zone has received, beside those of plain pulls. Nil with only one zone.
    private static func zones(_ zones: [ZoneBytes]) -> String? {
        guard zones.count > 1, zones.contains(where: { $0.plainPullBytes > 0 || $0.wireBytes > 0 }) else { return nil }
        let rows: [[String]] = zones.map { zone in
            let ratio: Double = (100 * Double(zone.wireBytes) / Double(max(1, zone.plainPullBytes))).rounded()
            return [
                zone.zone.isEmpty ? "-" : zone.zone, Table.bytes(zone.plainPullBytes), Table.bytes(zone.wireBytes),
                zone.plainPullBytes == 0 ? "-" : "\(Int(min(ratio, 1e9)))%", Table.bytes(zone.originBytes),
                Table.bytes(zone.sameZoneBytes), Table.bytes(zone.otherZoneBytes),
            ]
        }
        return Table.render(
            header: ["ZONE", "PLAIN PULLS", "ON THE WIRE", "%", "REGISTRY", "SAME ZONE", "OTHER ZONES"], rows: rows,
            right: Set(1...6))
    }

    /// A row for each combination of engine and kernel defect. Nil if all nodes have one engine, and no defect.
    private static func engines(_ nodes: [ClusterNodeStat]) -> String? {
        let groups: [[String]: [ClusterNodeStat]] = Dictionary(grouping: nodes.filter { $0.engine != nil }) {
            [Wording.engine($0.engine ?? ""), $0.kernelDefect.map(Wording.words) ?? "-", $0.kernelFix ?? "-"]
        }
        let rows: [[String]] = groups.map { $0 + [list($1.map(\.name))] }.sorted { $0.lexicographicallyPrecedes($1) }
        guard rows.count > 1 || nodes.contains(where: { $0.kernelDefect != nil }) else { return nil }
        return Table.render(header: ["ENGINE", "KERNEL DEFECT", "FIXED IN", "NODES"], rows: rows)
    }

    private static func cells(_ counters: ClusterCounters) -> [String] {
        [
            Table.bytes(counters.traffic.registryBytes), Table.bytes(counters.traffic.peerBytes),
            "\(counters.blockedReaders)",
            "\(counters.fetchErrors &+ counters.failedReads)", Table.bytes(counters.cacheBytes),
            Table.bytes(counters.freeBytes),
        ]
    }

    /// - Parameter listsNodes: adds a row for each image and node.
    static func images(_ reply: ClusterReply, listsNodes: Bool) -> String {
        let hasRetention: Bool = reply.images.contains { $0.retention != nil }
        let rows: [[String]] = reply.images.map { image in
            let suppliers: [String] = image.nodes.map {
                "\($0.node) \(Table.percent($0.residentBytes, of: image.rawBytes))"
            }
            let cells: [String] = [
                name(of: image), image.manifestDigest?.short ?? "-", Table.bytes(image.registryBytes ?? image.rawBytes),
                "\(image.completeCount)", "\(image.nodeCount - image.completeCount)",
            ]
            return cells + (hasRetention ? [copies(image.retention)] : []) + [list(suppliers, of: image.nodeCount)]
        }
        var header: [String] = ["IMAGE", "DIGEST", "SIZE", "COMPLETE", "PARTIAL", "NODES"]
        if hasRetention { header.insert("RETAINED", at: header.count - 1) }
        var parts: [String] = [Table.render(header: header, rows: rows, right: [2, 3, 4])]
        if rows.isEmpty, !reply.preheat.isEmpty { parts = [] }
        if listsNodes, !reply.images.isEmpty { parts.append(suppliers(reply.images)) }
        if let table = budgets(reply.nodes) { parts.append(table) }
        if !reply.preheat.isEmpty { parts.append(preheat(reply.preheat)) }
        if reply.preheat.contains(where: { $0.failedCount > 0 }) {
            parts.append("To see why preheating failed, run chunkctl images on the affected node.")
        }
        let unlisted: [String] = reply.nodes.filter { $0.unlistedImages > 0 }.map {
            "\($0.unlistedImages) on \($0.name)"
        }
        if !unlisted.isEmpty { parts.append("Images not shown (unshared, or over the limit): \(list(unlisted))") }
        return (parts + footer(reply)).joined(separator: "\n\n")
    }

    private static func copies(_ retention: ImageRetention?) -> String {
        guard let retention else { return "-" }
        let count: String = retention.copies == 1 ? "1 copy" : "\(retention.copies) copies"
        return count + (retention.reason.map { " (\(Wording.words($0)))" } ?? "")
    }

    private static func budgets(_ nodes: [ClusterNodeStat]) -> String? {
        let rows: [[String]] = nodes.compactMap { node in
            node.retention.map {
                [
                    node.name, node.zone.isEmpty ? "-" : node.zone, Table.bytes($0.usedBytes),
                    Table.bytes($0.budgetBytes),
                ]
            }
        }
        return rows.isEmpty
            ? nil : Table.render(header: ["HOLDER", "ZONE", "USED", "BUDGET"], rows: rows, right: [2, 3])
    }

    private static func suppliers(_ images: [ClusterImage]) -> String {
        let rows: [[String]] = images.flatMap { image in
            image.nodes.map { supplier -> [String] in
                [
                    supplier.node, name(of: image), image.manifestDigest?.short ?? "-",
                    Table.bytes(supplier.residentBytes),
                    Table.percent(supplier.residentBytes, of: image.rawBytes),
                ]
            }
        }
        return Table.render(header: ["NODE", "IMAGE", "DIGEST", "ON DISK", "%"], rows: rows, right: [3, 4])
    }

    private static func preheat(_ entries: [ClusterPreheat]) -> String {
        let rows: [[String]] = entries.map { entry in
            [
                name(of: entry), "\(entry.completeCount)/\(entry.nodeCount)",
                entry.nodeCount == 0 ? "-" : Table.percent(UInt64(min(1, max(0, entry.progress)) * 1e6), of: 1_000_000),
                entry.nodeCount == 0 ? "(selects no node)" : unfinished(entry),
            ]
        }
        return Table.render(header: ["PREHEAT", "READY", "%", "WAITING FOR"], rows: rows, right: [1, 2])
    }

    static func name(of entry: ClusterPreheat) -> String { entry.reference ?? "(listed on other nodes)" }

    private static func name(of image: ClusterImage) -> String {
        guard let digest: Digest = image.manifestDigest else { return "(private \(image.id.prefix(12)))" }
        // Holders open every image by its digest, which has its own column.
        let names: [String] = image.references.filter { image.retention == nil || !$0.hasSuffix("@\(digest)") }
        return ImagesText.name(names.isEmpty ? image.references : names)
    }

    /// The nodes on which an entry is not ready, with their states.
    static func unfinished(_ entry: ClusterPreheat) -> String {
        let nodes: [String] = entry.nodes.filter { $0.state != "ready" }.map { node in
            let hasProgress: Bool = node.state == "downloading" && node.rawBytes > 0
            return "\(node.node) \(hasProgress ? Table.percent(node.residentBytes, of: node.rawBytes) : node.state)"
        }
        return list(nodes, of: entry.nodeCount - entry.completeCount)
    }

    static func list(_ items: [String], of total: Int? = nil) -> String {
        let rest: Int = (total ?? items.count) - min(items.count, maxNames)
        return items.prefix(maxNames).joined(separator: ", ") + (rest > 0 ? " and \(rest) more" : "")
    }

    private static let reasons: [String: String] = [
        "dead": "declared dead by the cluster", "unreachable": "connection failed", "timeout": "timed out",
        "refused": "certificate rejected: see chunkctl peers", "busy": "too many requests",
        "invalid_response": "invalid response",
        "not_asked": "not asked before the time limit", "no_agent": "its agent has not started",
    ]

    private static func footer(_ reply: ClusterReply) -> [String] {
        let rows: [[String]] = reply.unanswered.map {
            [
                $0.name, $0.zone.isEmpty ? "-" : $0.zone, $0.version.isEmpty ? "-" : $0.version,
                reasons[$0.reason] ?? $0.reason,
            ]
        }
        var parts: [String] = []
        if !rows.isEmpty { parts.append(Table.render(header: ["NO ANSWER", "ZONE", "VERSION", "REASON"], rows: rows)) }
        if reply.ageSeconds >= 5 { parts.append("Collected \(Table.seconds(reply.ageSeconds)) ago.") }
        return parts
    }
}
