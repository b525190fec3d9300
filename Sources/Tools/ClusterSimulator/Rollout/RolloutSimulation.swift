import ChunkCore
import Gossip

/// Nodes prefetch one new build, and elect its leader with the agent's own `RolloutElection`.
///
/// A tracker is modeled as a table of each node's latest record, and membership as a fixed time to detect a crash.
package struct RolloutSimulation {
    package enum Fault: CaseIterable, Sendable {
        /// The first leader crashes halfway through its download.
        case leaderDies
        /// The first leader stays a member, and never ends its download.
        case leaderHangs
        /// The best candidate crashes right after it has registered.
        case candidateDies
    }

    private enum Message {
        case poll(ContentRecord, serial: Int)
        case records([ContentRecord], serial: Int)
    }

    /// What a node does when it is woken.
    private enum Step { case join, pause, poll, observe, finish }

    private struct Node {
        var election: RolloutElection
        var step: Step = .join
        var serial: Int = 0
        var heard: [Int: ContentRecord] = [:]
        var crashed: Duration?
        var finished: Duration?
    }

    package static let downloadTime: Duration = .seconds(20)
    package static let deadline: Duration = .seconds(120)
    private static let detectionTime: Duration = .seconds(8)
    private static let pollTime: Duration = .milliseconds(100)

    private let id: WireID
    private let seed: UInt64
    private let names: [NodeName]
    private let fault: Fault?
    private var network: Simulation<Message>
    private var nodes: [Node]
    /// By tracker, then by node. In the network, trackers are numbered after the nodes.
    private var tables: [[(record: ContentRecord, serial: Int)]]
    private var leaders: [Int] = []

    /// - Parameter spread: the time within which the nodes start.
    package static func run(
        nodes: Int, spread: Duration = .zero, network: NetworkModel = NetworkModel(), fault: Fault? = nil, seed: UInt64
    ) -> SimulationReport {
        var simulation = RolloutSimulation(count: nodes, model: network, fault: fault, seed: seed)
        simulation.run(spread: spread)
        return simulation.report
    }

    private init(count: Int, model: NetworkModel, fault: Fault?, seed: UInt64) {
        var network = Simulation<Message>(nodes: count + Rendezvous.trackerCount, network: model, seed: seed)
        let bytes: [UInt8] = (0..<Digest.byteCount).map { _ in UInt8(truncatingIfNeeded: network.random.next()) }
        guard let digest = Digest(rawBytes: bytes) else { preconditionFailure("the size of a digest") }
        self.network = network
        self.fault = fault
        self.seed = seed
        id = WireID(digest)
        names = (0..<count).compactMap { NodeName("node-\($0)") }
        nodes = names.map { Node(election: RolloutElection(WireID(digest), own: $0, deadline: Self.deadline)) }
        tables = Array(
            repeating: Array(repeating: (ContentRecord(.gone), 0), count: count), count: Rendezvous.trackerCount)
    }

    private mutating func run(spread: Duration) {
        for node in nodes.indices { schedule(.join, of: node, after: spread * NetworkModel.unit(&network.random)) }
        while let occurrence = network.next(until: Self.deadline * 2) {
            switch occurrence {
            case .wake(let node): advance(node)
            case .timer(let node):
                nodes[Int(node)].crashed = network.now
                network.stop(Int(node))
            case .message(let node, let tracker, .poll(let record, let serial)):
                let table: Int = tracker - nodes.count
                if serial > tables[table][node].serial { tables[table][node] = (record, serial) }
                network.send(from: tracker, to: node, bytes: 0, .records(tables[table].map(\.record), serial: serial))
            case .message(_, let node, .records(let records, let serial)):
                guard serial == nodes[node].serial else { continue }
                for (other, record) in records.enumerated() where record.state != .gone {
                    if nodes[node].heard[other]?.state != .partial { nodes[node].heard[other] = record }
                }
            }
        }
    }

    private mutating func advance(_ node: Int) {
        switch nodes[node].step {
        case .join:
            // A peer has the layers, so this node takes deltas.
            if nodes.contains(where: { $0.finished != nil }) { return nodes[node].finished = network.now }
            nodes[node].election = RolloutElection(id, own: names[node], deadline: Self.deadline)
            announce(nodes[node].election.record, of: node)
            schedule(.pause, of: node, after: Self.pollTime)
            if fault == .candidateDies,
                Rendezvous.best(1, of: names, key: Rendezvous.key(id, segment: 0)) == [names[node]]
            {
                network.at(network.now + Self.pollTime, token: UInt64(node))
            }
        case .pause: pause(node)
        case .poll:
            announce(nodes[node].election.record, of: node)
            schedule(.observe, of: node, after: Self.pollTime)
        case .observe:
            let records: [(name: NodeName, record: ContentRecord)] = nodes.indices.compactMap { other in
                if let crashed = nodes[other].crashed, crashed + Self.detectionTime <= network.now { return nil }
                return nodes[node].heard[other].map { (names[other], $0) }
            }
            nodes[node].election.observe(records)
            pause(node)
        case .finish:
            nodes[node].finished = network.now
            announce(ContentRecord(.gone), of: node)
        }
    }

    private mutating func pause(_ node: Int) {
        let random: Double = NetworkModel.unit(&network.random)
        if let pause: Duration = nodes[node].election.nextPause(now: network.now, random: random) {
            return schedule(.poll, of: node, after: pause)
        }
        announce(nodes[node].election.record, of: node)
        guard nodes[node].election.role == .leader else { return schedule(.join, of: node, after: Self.pollTime) }
        leaders.append(node)
        switch leaders.count == 1 ? fault : nil {
        case .leaderDies: network.at(network.now + Self.downloadTime / 2, token: UInt64(node))
        case .leaderHangs: break
        case .candidateDies, nil: schedule(.finish, of: node, after: Self.downloadTime)
        }
    }

    private mutating func schedule(_ step: Step, of node: Int, after delay: Duration) {
        nodes[node].step = step
        network.wake(node, at: network.now + delay)
    }

    private mutating func announce(_ record: ContentRecord, of node: Int) {
        nodes[node].serial += 1
        nodes[node].heard = [:]
        for table in tables.indices {
            network.send(from: node, to: nodes.count + table, bytes: 0, .poll(record, serial: nodes[node].serial))
        }
    }

    private var report: SimulationReport {
        var report = SimulationReport(
            simulation: "rollout", scenario: fault.map { "\($0)" } ?? "healthy", nodes: nodes.count, seed: seed)
        report.add("leaders", Double(leaders.count), "nodes")
        // The last pause may begin just before the deadline.
        let limit: Duration = Self.deadline + .seconds(7) + Self.downloadTime
        report.add("time", (nodes.compactMap(\.finished).max() ?? .zero).inSeconds, "s", target: limit.inSeconds)
        for node in nodes.indices where nodes[node].finished == nil && nodes[node].crashed == nil {
            if fault != .leaderHangs || node != leaders.first {
                report.violate("\(names[node].text) never got the build")
            }
        }
        return report
    }
}
