import ChunkCore
import RetentionPlan

/// Workers use layers and leave. Then every holder is replaced in turn by an empty one with another name.
package enum HolderReplacement: String, CaseIterable, Sendable {
    /// The new holder joins, and the old one leaves when it has handed over.
    case drained
    /// A holder vanishes every ten minutes, and the new one joins a minute later.
    case killed
    /// The same every three minutes.
    case rushed

    /// The layers fill up to 60% of the budgets. The holders are in three zones.
    package func run(workers: Int, holders: Int, budget: UInt64 = 50 << 30, seed: UInt64) -> SimulationReport {
        var report = SimulationReport(simulation: "retention", scenario: rawValue, nodes: workers + holders, seed: seed)
        var cluster = RetentionCluster(seed: seed)
        cluster.loss = 0.02
        for index in 0..<holders { cluster.addHolder(budget: budget, zone: "zone-\(index % 3)") }
        let layers = Self.work(&cluster, workers: workers, bytes: budget * UInt64(holders) * 3 / 10, seed: seed)
        let retained = Double(layers.reduce(0) { $0 + $1.bytes })
        let stored = cluster.storedBytes
        let filled = cluster.movedBytes
        var peak = stored
        for index in 0..<holders {
            if !replace(index, in: &cluster) { report.violate("holder \(index) did not hand over") }
            peak = max(peak, cluster.storedBytes)
        }
        cluster.run(seconds: 60)
        let status = cluster.census.status(ofAll: layers.map(\.id))
        if status.copies < 2 { report.violate("a segment has \(status.copies) copies") }
        if cluster.hasExceededBudget { report.violate("a holder exceeded its budget") }
        report.add("retained", retained / 0x1p30, "GiB")
        report.add("lost", retained - Double(status.retainedBytes), "bytes", target: 0)
        report.add("moved ÷ stored", Double(cluster.movedBytes - filled) / Double(stored), "", target: 2.5)
        report.add("stored ÷ retained", Double(peak) / retained, "", target: 2.2)
        return report
    }

    /// Each worker uses one layer: a new one until there are `bytes` of them. Sizes differ by a factor of 256.
    private static func work(_ cluster: inout RetentionCluster, workers: Int, bytes: UInt64, seed: UInt64)
        -> [RetainedLayer]
    {
        var random = SplitMix64(seed: ~seed)
        var layers: [RetainedLayer] = []
        var left = bytes
        for worker in 0..<workers {
            let size = (bytes / 16) >> (random.next() % 9)
            if size <= left {
                left -= size
                layers.append(cluster.useLayer(bytes: size, repository: random.next() % 20))
            } else if let layer = layers.randomElement(using: &random) {
                cluster.use(layer)
            }
            if worker.isMultiple(of: 50) { cluster.run(seconds: 10) }
        }
        for _ in 0..<360 where !cluster.census.status(ofAll: layers.map(\.id)).isConverged { cluster.run(seconds: 10) }
        cluster.removeWorkers()
        return layers
    }

    private func replace(_ index: Int, in cluster: inout RetentionCluster) -> Bool {
        let old = cluster.nodes[index].holder
        switch self {
        case .drained:
            cluster.addHolder(budget: old.budget, zone: old.zone)
            cluster.nodes[index].isDraining = true
            for _ in 0..<360 where !cluster.nodes[index].isHandedOver { cluster.run(seconds: 10) }
            cluster.nodes[index].isRunning = false
            return cluster.nodes[index].isHandedOver
        case .killed, .rushed:
            cluster.nodes[index].isRunning = false
            cluster.run(seconds: 60)
            cluster.addHolder(budget: old.budget, zone: old.zone)
            cluster.run(seconds: self == .killed ? 540 : 120)
            return true
        }
    }
}
