import ChunkCore
import RetentionPlan

/// Holders that run `RetentionPlanner`, in rounds of one poll.
///
/// Every plan uses the inventories of the round before, so holders act at once on outdated views. Gossip is not run:
/// a change of membership is known in the next round. Workers are only sources, with unlimited bandwidth. As with a
/// gate, a holder frees a layer only with its last image.
package struct RetentionCluster {
    package struct Image {
        package let id: WireID
        package let repository: UInt64
        package let layers: [RetainedLayer]
    }

    fileprivate struct Entry {
        var image: RetainedImage
        let layers: [RetainedLayer]
        var offeredAt: Duration
    }

    private struct Use {
        let image: Image
        var time: UInt64
        var isRunning: Bool
    }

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
        package fileprivate(set) var isHandedOver = false
        fileprivate var entries: [WireID: Entry] = [:]
        fileprivate var holdings: [WireID: Holding] = [:]
        fileprivate var suppliers = Suppliers(lifetime: RetentionCluster.offerLifetime)
        fileprivate var planner: RetentionPlanner
        fileprivate var transfer: RetentionActions.Download?
        fileprivate var busyUntil = Duration.zero
        /// The layers of its own pods.
        fileprivate var own: Set<WireID> = []

        /// The space that only retention takes.
        package var usedBytes: UInt64 {
            holdings.values.reduce(0) { $0 + (own.contains($1.layer.id) ? 0 : $1.heldBytes) }
        }
    }

    private static let round = Duration.seconds(10)
    private static let offerLifetime = Duration.seconds(900)
    private static let linkBytesPerSecond = 125e6

    package var nodes: [Node] = []
    /// The probability that a poll fails.
    package var loss = 0.0
    package private(set) var now = Duration.zero
    package private(set) var movedBytes: UInt64 = 0
    /// Whether a holder has ever been above its budget after a round.
    package private(set) var hasExceededBudget = false
    /// The workers that offer images, but send none of their data.
    package var liars: Set<String> = []
    /// By the name of a worker, or of a holder that runs pods.
    private var uses: [String: [WireID: Use]] = [:]
    private var random: SplitMix64

    package init(seed: UInt64) { random = SplitMix64(seed: seed) }

    package var storedBytes: UInt64 { nodes.filter(\.isRunning).reduce(0) { $0 + $1.usedBytes } }

    package var census: RetentionCensus {
        var inventories: [NodeName: Inventory] = [:]
        for node in nodes where node.isRunning { inventories[node.holder.name] = node.planner.inventory }
        return RetentionCensus(inventories)
    }

    private var seconds: UInt64 { UInt64(now.components.seconds) }

    private static func name(_ text: String) -> NodeName {
        guard let name = NodeName(text) else { preconditionFailure("the name is valid") }
        return name
    }

    package mutating func addHolder(budget: UInt64, zone: String = "") {
        let name = Self.name("holder-\(nodes.count)")
        nodes.append(
            Node(
                holder: RetentionHolder(name: name, zone: zone, budget: budget), budget: budget,
                planner: RetentionPlanner(name: name, zone: zone, restored: [], now: now)))
    }

    /// Starts a new process on the same disk. It makes its first plan before it has joined.
    package mutating func restart(_ index: Int) {
        let node = nodes[index]
        nodes[index].planner = RetentionPlanner(
            name: node.holder.name, zone: node.holder.zone, restored: Array(node.holdings.keys),
            earlierHolders: node.planner.otherHolders, now: now)
        nodes[index].isRunning = true
        nodes[index].transfer = nil
        nodes[index].suppliers = Suppliers(lifetime: Self.offerLifetime)
        act(index)
    }

    private mutating func newID() -> WireID {
        guard let id = WireID(rawBytes: (0..<WireID.byteCount).map { _ in UInt8(truncatingIfNeeded: random.next()) })
        else { preconditionFailure("the length is valid") }
        return id
    }

    package mutating func newLayer(bytes: UInt64, repository: UInt64 = 0) -> RetainedLayer {
        let segments = min(max(Int(bytes >> 23), 1), RetainedLayer.maxSegments)
        return RetainedLayer(id: newID(), repository: repository, bytes: bytes, segmentCount: segments, lastUsed: 0)
    }

    package mutating func newImage(of repository: UInt64, _ layers: [RetainedLayer]) -> Image {
        Image(id: newID(), repository: repository, layers: layers)
    }

    /// A worker uses a new image of one layer.
    @discardableResult
    package mutating func useLayer(bytes: UInt64, repository: UInt64 = 0) -> RetainedLayer {
        let layer = newLayer(bytes: bytes, repository: repository)
        use(layer)
        return layer
    }

    package mutating func use(_ layer: RetainedLayer) {
        use(Image(id: layer.id, repository: layer.repository, layers: [layer]))
    }

    /// A container of the image starts, ends, or does both. The image stays on the node.
    package mutating func use(_ image: Image, on node: String = "worker", keepsRunning: Bool = false) {
        uses[node, default: [:]][image.id] = Use(image: image, time: seconds, isRunning: keepsRunning)
    }

    package mutating func removeWorker(_ name: String) { uses[name] = nil }

    package mutating func removeWorkers() {
        uses = uses.filter { name, _ in nodes.contains { $0.holder.name == Self.name(name) } }
    }

    /// The layers of the images that nodes have pulled.
    package var pulledLayers: Set<WireID> {
        Set(uses.filter { !liars.contains($0.key) }.values.flatMap(\.values).flatMap(\.image.layers).map(\.id))
    }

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
                let open: [Entry] = peers.flatMap { nodes[$0].entries.values }.filter(\.image.isOpen)
                for index in peers {
                    if partition == 0 { takeOffersOfUsers(on: index) }
                    for entry in open { offer(entry.image, entry.layers, to: index) }
                    poll(index, peers: peers)
                }
            }
            for index in running { act(index) }
        }
    }

    private mutating func takeOffersOfUsers(on index: Int) {
        for (text, uses) in uses.sorted(by: { $0.key < $1.key }) {
            let name = Self.name(text)
            for use in uses.values {
                var image = RetainedImage(
                    id: use.image.id, repository: use.image.repository, member: RetainedImage.member(named: name),
                    lastUsed: use.time, layers: use.image.layers.map(\.id))
                image.firstUsed = nodes[index].entries[image.id]?.image.firstUsed ?? use.time
                offer(image, use.image.layers, to: index)
                nodes[index].suppliers.note(image.id, on: name, isWhole: true, isInUse: use.isRunning, now: now)
            }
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

    private mutating func offer(_ image: RetainedImage, _ layers: [RetainedLayer], to index: Int) {
        var entry = nodes[index].entries[image.id] ?? Entry(image: image, layers: layers, offeredAt: now)
        if image.lastUsed > entry.image.lastUsed { (entry.image.lastUsed, entry.image.isOpen) = (image.lastUsed, true) }
        if image.member != entry.image.member { entry.image.member = 0 }
        if nodes[index].denied.contains(image.repository) { entry.image.isOpen = false }
        entry.image.firstUsed = min(entry.image.firstUsed, image.firstUsed)
        entry.offeredAt = now
        nodes[index].entries[image.id] = entry
    }

    /// Lists the layers of a holder's images, and returns the images that it may pull.
    private func list(_ node: inout Node) -> [RetainedImage] {
        node.entries = node.entries.filter { $1.image.isOpen || now < $1.offeredAt + Self.offerLifetime }
        let live = Set(uses.keys.map(Self.name))
        for id in node.suppliers.advance(to: now, images: Set(node.entries.keys), isLive: live.contains) {
            node.entries[id]?.image.lastUsed = seconds
        }
        let holders = Set(nodes.map(\.holder.name))
        var holdings: [WireID: Holding] = [:]
        var images: [RetainedImage] = []
        for var entry in node.entries.values.sorted(by: { $0.image.lastUsed < $1.image.lastUsed }) {
            let isRefused = node.denied.contains(entry.image.repository)
            node.suppliers.annotate(&entry.image, holders: holders)
            if !isRefused { images.append(entry.image) }
            for var layer in entry.layers {
                layer.lastUsed = entry.image.lastUsed
                holdings[layer.id] = Holding(
                    layer: layer, held: node.holdings[layer.id]?.held ?? SegmentSet(), isRefused: isRefused)
            }
        }
        node.holdings = holdings
        return images
    }

    private mutating func act(_ index: Int) {
        var node = nodes[index]
        let images = list(&node)
        node.own = Set(uses[node.holder.name.text, default: [:]].values.flatMap(\.image.layers).map(\.id))
        let actions = node.planner.plan(
            holdings: Array(node.holdings.values), images: images, recopied: node.recopied, own: node.own,
            budget: node.budget, isDraining: node.isDraining, now: now)
        for id in node.recopied.intersection(actions.surplus) { node.holdings[id]?.held = SegmentSet() }
        node.recopied.subtract(actions.surplus)
        node.isHandedOver = actions.isHandedOver
        for id in actions.evict.union(actions.reopen) { node.entries[id]?.image.isOpen = false }
        for id in actions.open { node.entries[id]?.image.isOpen = true }
        let open = Set(node.entries.values.filter(\.image.isOpen).flatMap(\.image.layers))
        for id in node.holdings.keys where !open.contains(id) { node.holdings[id]?.held = SegmentSet() }
        for id in actions.reopen.subtracting(actions.evict) { node.entries[id]?.image.isOpen = true }
        let pulled: Set<WireID> = node.partition == 0 && !actions.downloads.isEmpty ? pulledLayers : []
        let downloads = actions.downloads.filter {
            open.contains($0.layer) && (pulled.contains($0.layer) || isOnHolder($0, in: node.partition))
        }
        download(downloads, to: &node)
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
        var used = node.usedBytes
        for download in queue where used + download.bytes <= node.budget {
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
            used += download.bytes
            node.transfer = nil
        }
    }

    private func isOnHolder(_ download: RetentionActions.Download, in partition: Int) -> Bool {
        nodes.contains {
            $0.isRunning && $0.partition == partition
                && $0.holdings[download.layer]?.held.contains(download.segment) == true
        }
    }
}
