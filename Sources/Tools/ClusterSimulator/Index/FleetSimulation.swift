import ChunkCore
import FetchScheduling
import Gossip

/// Rolls out the builds of many services while nodes are replaced, and counts what the registry has to send.
///
/// Every node runs its own `ContentIndex` and `Announcements`, and knows only what trackers told it. Calls and transfers
/// take no time, but announcements and news of deaths lag by up to one step.
package struct FleetSimulation {
    private struct Layer: Hashable {
        /// The id of its metadata, by which its suppliers are found, and that of its pieces.
        let id: WireID
        let piecesID: WireID
        let pieces: Int
    }

    private final class Node {
        let name: NodeName
        var index = ContentIndex()
        var announcements: Announcements
        /// By the number of the build.
        var images: [Int: [Layer]] = [:]

        init(_ name: NodeName, seed: UInt64) {
            (self.name, announcements) = (name, Announcements(own: name, seed: seed))
        }

        var layers: Set<Layer> { Set(images.values.joined()) }

        func note(_ id: WireID, _ state: ContentRecord.State, now: Duration) {
            guard let version = announcements.set(id, ContentRecord(state), seeksPeers: false, now: now) else { return }
            _ = index.apply(name, id, version: version, ContentRecord(state), now: now)
            if state == .gone { index.forget(id, of: name) }
        }
    }

    private static let (services, retained) = (20, 2)
    /// One build is rolled out in each step.
    private static let step: Duration = .seconds(120)

    private var random: SplitMix64
    private var nodes: [NodeName: Node] = [:]
    private var names: [NodeName] = []
    private var made: UInt64 = 0
    private var now: Duration = .zero
    /// The questions between trackers that are still to be repeated.
    private var exchanges: [(call: Announcements.Call, tracker: Node)] = []
    private var newPieces: Int = 0
    private var sentPieces: Int = 0
    private var pulls: Int = 0

    /// - Parameter churn: the part of the nodes that is replaced by empty ones in an hour.
    package static func run(nodes: Int, builds: Int, churn: Double, seed: UInt64) -> SimulationReport {
        var fleet = FleetSimulation(random: SplitMix64(seed: seed))
        for _ in 0..<nodes { fleet.addNode() }
        let bases: [[Layer]] = [8, 12, 40].map { [fleet.layer(pieces: 8), fleet.layer(pieces: $0)] }
        var libraries: [Int: Layer] = [:]
        var history: [[Int]] = Array(repeating: [], count: services)
        var (due, replaced): (Double, Int) = (0, 0)
        for build in 0..<builds {
            let service: Int = build < services ? build : Int.random(in: 0..<services, using: &fleet.random)
            if libraries[service] == nil || fleet.random.next() % 5 == 0 { libraries[service] = fleet.layer(pieces: 4) }
            due += Double(nodes) * churn * (step / .seconds(3600))
            let dead: [NodeName] = (replaced..<Int(due)).map { _ in fleet.replaceNode() }
            replaced = Int(due)
            let image: [Layer] =
                bases[service % bases.count] + [libraries[service], fleet.layer(pieces: 1)].compactMap(\.self)
            fleet.rollOut(image, as: build)
            history[service].append(build)
            fleet.advance(
                noticing: dead, retiring: history[service].count > retained ? history[service].removeFirst() : nil)
        }
        var report = SimulationReport(simulation: "fleet", scenario: "history", nodes: nodes, seed: seed)
        report.add("pulls", Double(fleet.pulls), "")
        report.add("replaced nodes", Double(replaced), "")
        report.add("registry copies", Double(fleet.sentPieces) / Double(fleet.newPieces), "", target: 1.1)
        return report
    }

    private mutating func layer(pieces: Int) -> Layer {
        Layer(
            id: MembershipScenario.blob(random.next()), piecesID: MembershipScenario.blob(random.next()), pieces: pieces
        )
    }

    // MARK: - Nodes

    private mutating func addNode() {
        made += 1
        guard let name = NodeName("node-\(made)") else { preconditionFailure("no name for node \(made)") }
        let node = Node(name, seed: random.next())
        nodes[name] = node
        names.append(name)
        for other in names {
            node.index.setMember(other, zone: "", now: now)
            nodes[other]?.index.setMember(name, zone: "", now: now)
        }
    }

    /// Returns the node that has vanished.
    private mutating func replaceNode() -> NodeName {
        let name: NodeName = names.remove(at: Int.random(in: names.indices, using: &random))
        nodes[name] = nil
        addNode()
        return name
    }

    private mutating func advance(noticing dead: [NodeName], retiring build: Int?) {
        settle()
        now += Self.step
        let all: [Node] = names.compactMap { nodes[$0] }
        for node in all {
            for name in dead { node.index.forget(name, now: now) }
            guard let removed = build.flatMap({ node.images.removeValue(forKey: $0) }) else { continue }
            for layer in Set(removed).subtracting(node.layers) { node.note(layer.id, .gone, now: now) }
        }
        for node in all {
            while case let calls = node.announcements.turn(node.index, now: now), !calls.isEmpty {
                for call in calls { _ = make(call, of: node) }
            }
        }
    }

    // MARK: - Pulls

    /// All chosen nodes pull at the same moment.
    private mutating func rollOut(_ image: [Layer], as build: Int) {
        let present: Set<Layer> = nodes.values.reduce(into: []) { $0.formUnion($1.layers) }
        newPieces += image.filter { !present.contains($0) }.reduce(0) { $0 + $1.pieces }
        let count: Int = max(1, names.count >> Int.random(in: 2...9, using: &random))
        let chosen: [Node] = names.shuffled(using: &random).prefix(count).compactMap { nodes[$0] }
        pulls += chosen.count
        for layer in image {
            let downloading: [Node] = chosen.filter { !$0.layers.contains(layer) && !findsSupplier(of: layer, $0) }
            for node in downloading { node.note(layer.piecesID, .registered, now: now) }
            // As in `PartTable.join`, each asks again after a pause.
            for _ in 0..<2 {
                for node in downloading { seek(layer.piecesID, node) }
                settle()
            }
            for node in downloading { sentPieces += (0..<layer.pieces).count { isRoot(node, of: $0, in: layer) } }
            for node in downloading { node.note(layer.piecesID, .gone, now: now) }
        }
        for node in chosen {
            node.images[build] = image
            for layer in image { node.note(layer.id, .complete, now: now) }
        }
    }

    private mutating func settle() {
        now += TrackerSchedule.secondExchange
        while let (call, tracker) = exchanges.popLast() { _ = make(call, of: tracker) }
        now += TrackerSchedule.settling - TrackerSchedule.secondExchange
    }

    private mutating func findsSupplier(of layer: Layer, _ node: Node) -> Bool {
        seek(layer.id, node)
        defer { node.index.forgetHeard(layer.id) }
        var search = PeerSearch(.document, .last, in: layer.id)
        while case .ask(let request)? = search.next(PeerSelector(own: node.name), node.index, now: now) {
            if nodes[request.peer]?.layers.contains(layer) == true { return true }
            search.note(.lacking, of: request, now: now)
        }
        return false
    }

    private func isRoot(_ node: Node, of piece: Int, in layer: Layer) -> Bool {
        node.index.above(node.name, layer.piecesID, segment: UInt64(piece), fanOut: 4) { nodes[$0] != nil }.isEmpty
    }

    private mutating func seek(_ id: WireID, _ node: Node) {
        for turn in 0..<node.announcements.turns(node.index) {
            let calls: [Announcements.Call] = node.announcements.ask([id], turn: turn, node.index, now: now)
            if calls.map({ make($0, of: node) }).contains(true) { return }
        }
    }

    /// Returns whether the tracker has named a node.
    private mutating func make(_ call: Announcements.Call, of node: Node) -> Bool {
        node.announcements.ended(call, isGood: nodes[call.tracker] != nil, now: now)
        guard let tracker = nodes[call.tracker] else { return false }
        for item in call.items {
            _ = tracker.index.apply(node.name, item.blob, version: item.version, item.record, now: now)
        }
        var isNamed: Bool = false
        for id in call.sought {
            let named: [ContentIndex.Named] = tracker.index.named(
                id, for: node.name, limit: call.limit, toTracker: call.isTracker
            ).nodes
            node.index.hear(id, named, now: now)
            isNamed = isNamed || !named.isEmpty
        }
        guard !call.isTracker else { return isNamed }
        for next in tracker.announcements.exchange(call.sought, tracker.index, now: now) {
            _ = make(next, of: tracker)
            exchanges.append((next, tracker))
        }
        return isNamed
    }
}
