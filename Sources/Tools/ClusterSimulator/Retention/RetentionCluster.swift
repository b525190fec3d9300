import ChunkCore
import RetentionPlan

/// Holders that run `RetentionPlanner`, in rounds of one poll.
///
/// Every plan uses the inventories of the round before, so holders act at once on outdated views. Gossip is not run:
/// a change of membership is known in the next round. Workers are only sources, with unlimited bandwidth.
package struct RetentionCluster {
    package struct Node {
        package let holder: RetentionHolder
        package var budget: UInt64
        package var isRunning = true
        package var isDraining = false
        /// Only holders of the same partition reach each other. The workers are in partition 0.
        package var partition = 0
        /// The repositories that it may not pull.
        package var denied: Set<UInt64> = []
        /// The layers that it has yet to delete and copy again.
        package var recopied: Set<WireID> = []
        package fileprivate(set) var holdings: [WireID: Holding] = [:]
        package fileprivate(set) var isHandedOver = false
        fileprivate var planner: RetentionPlanner
        fileprivate var transfer: RetentionActions.Download?
        fileprivate var busyUntil = Duration.zero

        package var usedBytes: UInt64 { holdings.values.reduce(0) { $0 + $1.heldBytes } }
    }

    private static let round = Duration.seconds(10)
    private static let linkBytesPerSecond = 125e6

    package var nodes: [Node] = []
    /// The probability that a poll fails.
    package var loss = 0.0
    package private(set) var now = Duration.zero
    package private(set) var movedBytes: UInt64 = 0
    /// Whether a holder has ever been above its budget after a round.
    package private(set) var hasExceededBudget = false
    private var onWorkers: [WireID: RetainedLayer] = [:]
    private var random: SplitMix64

    package init(seed: UInt64) { random = SplitMix64(seed: seed) }

    package var storedBytes: UInt64 { nodes.filter(\.isRunning).reduce(0) { $0 + $1.usedBytes } }

    package var census: RetentionCensus {
        var inventories: [NodeName: Inventory] = [:]
        for node in nodes where node.isRunning { inventories[node.holder.name] = node.planner.inventory }
        return RetentionCensus(inventories)
    }

    package mutating func addHolder(budget: UInt64, zone: String = "") {
        guard let name = NodeName("holder-\(nodes.count)") else { preconditionFailure("the name is valid") }
        nodes.append(
            Node(
                holder: RetentionHolder(name: name, zone: zone, budget: budget), budget: budget,
                planner: RetentionPlanner(name: name, zone: zone, restored: [], now: now)))
    }

    /// Starts a new process on the same disk. It makes its first plan before it has joined.
    package mutating func restart(_ index: Int) {
        let node = nodes[index]
        nodes[index].planner = RetentionPlanner(
            name: node.holder.name, zone: node.holder.zone, restored: Array(node.holdings.keys), now: now)
        nodes[index].isRunning = true
        nodes[index].transfer = nil
        act(index)
    }

    /// A worker uses a new layer.
    @discardableResult
    package mutating func useLayer(bytes: UInt64, repository: UInt64 = 0) -> RetainedLayer {
        guard let id = WireID(rawBytes: (0..<WireID.byteCount).map { _ in UInt8(truncatingIfNeeded: random.next()) })
        else { preconditionFailure("the length is valid") }
        let segments = min(max(Int(bytes >> 23), 1), RetainedLayer.maxSegments)
        let layer = RetainedLayer(id: id, repository: repository, bytes: bytes, segmentCount: segments, lastUsed: 0)
        use(layer)
        return layer
    }

    package mutating func use(_ layer: RetainedLayer) {
        onWorkers[layer.id, default: layer].lastUsed = UInt64(now.components.seconds)
    }

    package mutating func removeWorkers() { onWorkers = [:] }

    /// Lets time pass in which nothing happens.
    package mutating func skip(seconds: Int) { now += .seconds(seconds) }

    package mutating func run(seconds: Int) {
        let end = now + .seconds(seconds)
        while now < end {
            now += Self.round
            let running = nodes.indices.filter { nodes[$0].isRunning }
            for (partition, peers) in Dictionary(grouping: running, by: { nodes[$0].partition }).sorted(by: {
                $0.key < $1.key
            }) {
                var offers = partition == 0 ? onWorkers : [:]
                for holding in peers.flatMap({ nodes[$0].holdings.values }) where !holding.held.isEmpty {
                    let layer = holding.layer
                    if layer.lastUsed >= offers[layer.id]?.lastUsed ?? 0 { offers[layer.id] = layer }
                }
                for index in peers {
                    for layer in offers.values { offer(layer, to: index) }
                    poll(index, peers: peers)
                }
            }
            for index in running { act(index) }
        }
    }

    private mutating func poll(_ index: Int, peers: [Int]) {
        let members = peers.map { nodes[$0].holder }
        nodes[index].planner.setMembers(members, now: now)
        for peer in peers where peer != index && Double.random(in: 0..<1, using: &random) >= loss {
            guard let inventory = nodes[peer].planner.inventory else { continue }
            let name = nodes[peer].holder.name
            nodes[index].planner.receive(inventory, from: name, requestedAt: now)
        }
    }

    private mutating func offer(_ layer: RetainedLayer, to index: Int) {
        let known = nodes[index].holdings[layer.id]
        if let known, known.layer.lastUsed >= layer.lastUsed { return }
        nodes[index].holdings[layer.id] = Holding(
            layer: layer, held: known?.held ?? SegmentSet(), isRefused: nodes[index].denied.contains(layer.repository))
    }

    private mutating func act(_ index: Int) {
        var node = nodes[index]
        let actions = node.planner.plan(
            holdings: Array(node.holdings.values), recopied: node.recopied, budget: node.budget,
            isDraining: node.isDraining, now: now)
        node.recopied.subtract(actions.surplus)
        node.isHandedOver = actions.isHandedOver
        for id in actions.evict + actions.surplus { node.holdings[id]?.held = SegmentSet() }
        node.holdings = node.holdings.filter { id, holding in
            !holding.held.isEmpty || onWorkers[id] != nil || node.planner.isHeldElsewhere(id)
        }
        download(actions.downloads.filter { isAvailable($0, in: node.partition) }, to: &node)
        if node.usedBytes > node.budget { hasExceededBudget = true }
        nodes[index] = node
    }

    /// One transfer at a time. A transfer that outlasts the round goes on if the next plan still has it.
    private mutating func download(_ downloads: [RetentionActions.Download], to node: inout Node) {
        var queue = downloads
        if let at = queue.firstIndex(where: { $0.layer == node.transfer?.layer && $0.segment == node.transfer?.segment }
        ) {
            queue.swapAt(0, at)
        } else {
            node.transfer = nil
            node.busyUntil = now
        }
        for download in queue {
            if node.transfer == nil {
                let start = node.busyUntil
                if download.isRepair {
                    node.busyUntil += node.planner.repairDelay(bytes: Int(download.bytes), now: start)
                }
                node.busyUntil += .seconds(Double(download.bytes) / Self.linkBytesPerSecond)
                node.transfer = download
                movedBytes += download.bytes
            }
            guard node.busyUntil <= now + Self.round else { return }
            node.holdings[download.layer]?.held.insert(download.segment)
            node.transfer = nil
        }
    }

    private func isAvailable(_ download: RetentionActions.Download, in partition: Int) -> Bool {
        partition == 0 && onWorkers[download.layer] != nil
            || nodes.contains {
                $0.isRunning && $0.partition == partition
                    && $0.holdings[download.layer]?.held.contains(download.segment) == true
            }
    }
}
