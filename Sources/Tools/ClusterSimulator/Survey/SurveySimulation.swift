import ChunkCore
import Gossip

/// Node 0 surveys the cluster with the agent's own scheduler, codec and tally.
package enum SurveySimulation {
    private enum Message {
        /// The client's half of a round trip, with the number of those that follow: TCP, TLS, then HTTP.
        case request(remaining: Int)
        case handshake(remaining: Int)
        case report([UInt8])
    }

    /// Assumed costs: the asking node's CPU time per connection on one thread, and a node's time to build its report.
    private static let clientTime: Duration = .microseconds(1500)
    private static let serverTime: Duration = .milliseconds(20)
    private static let bytesPerSecond: Double = 125e6
    private static let unixSeconds: UInt64 = 1_800_000_000

    package static func run(nodes: Int, images: Int, silentPercent: Int, seed: UInt64) throws -> SimulationReport {
        var network: Simulation<Message> = Simulation(nodes: nodes, seed: seed)
        network.setBandwidth(up: bytesPerSecond, down: bytesPerSecond, of: 0)
        let names: [NodeName] = (0..<nodes).compactMap { NodeName("node-\($0)") }
        let numbers: [NodeName: Int] = Dictionary(uniqueKeysWithValues: zip(names, 0...))
        let silent: ArraySlice<Int> = (1..<nodes).shuffled(using: &network.random).prefix(nodes * silentPercent / 100)
        for node in silent { network.stop(node) }
        let own: NodeReport = report(images: images, &network.random)
        let encoded: [UInt8] = own.encoded()
        var tally: ClusterTally = ClusterTally(unixSeconds: unixSeconds)
        tally.add(own, name: names[0].text, zone: "zone-0", version: chunkdVersion)

        var survey: Survey = Survey(members: names.dropFirst().map { ($0, .alive) }, now: .zero)
        var (open, mostOpen, connections): (Int, Int, Int) = (0, 0, 0)
        var cpuFree: Duration = .zero
        while true {
            for node in survey.next(now: network.now).compactMap({ numbers[$0] }) {
                (open, mostOpen, connections) = (open + 1, max(mostOpen, open + 1), connections + 1)
                cpuFree = max(cpuFree, network.now) + clientTime
                // An even token starts a node's request, and an odd one is its timeout.
                network.at(cpuFree, token: UInt64(2 * node))
                network.at(network.now + Survey.requestTimeout, token: UInt64(2 * node + 1))
            }
            guard !survey.isFinished, let occurrence = network.next(until: .seconds(3600)) else { break }
            let packet: Int = MembershipCluster.handshakeBytes / 4
            switch occurrence {
            case .timer(let token) where token % 2 == 0:
                network.send(from: 0, to: Int(token / 2), bytes: packet, .request(remaining: 2))
            case .timer(let token):
                if survey.finish(names[Int(token / 2)], failure: .timeout) { open -= 1 }
            case .message(_, let node, .request(0)): network.wake(node, at: network.now + serverTime)
            case .message(_, let node, .request(let remaining)):
                network.send(from: node, to: 0, bytes: packet, .handshake(remaining: remaining - 1))
            case .message(let node, _, .handshake(let remaining)):
                let bytes: Int = remaining == 0 ? MembershipCluster.requestOverhead : packet
                network.send(from: 0, to: node, bytes: bytes, .request(remaining: remaining))
            case .wake(let node):
                network.send(
                    from: node, to: 0, bytes: encoded.count + MembershipCluster.answerOverhead, .report(encoded))
            case .message(let node, _, .report(let bytes)):
                guard survey.finish(names[node], failure: nil) else { continue }
                open -= 1
                tally.add(
                    try NodeReport(decoding: bytes), name: names[node].text, zone: "zone-\(node % 3)",
                    version: chunkdVersion)
            }
        }

        var result: SimulationReport = SimulationReport(
            simulation: "survey", scenario: "\(images) images, \(silentPercent)% silent", nodes: nodes, seed: seed)
        let traffic: Simulation<Message>.Traffic = network.traffic(of: 0)
        result.add("time", network.now.inSeconds, "s", target: Survey.timeout.inSeconds)
        result.add("connections", Double(connections), "in total", target: Double(nodes - 1))
        result.add("open connections", Double(mostOpen), "at most", target: Double(Survey.maxRequests))
        result.add("report", Double(encoded.count), "B", target: Double(NodeReport.maxBytes))
        result.add("traffic of the asking node", Double(traffic.sentBytes + traffic.receivedBytes) / 1e6, "MB")
        result.add("answered", Double(tally.nodes.count), "nodes")
        result.add("timed out", Double(survey.failures.values.count { $0 == .timeout }), "nodes")
        result.add("not asked", Double(survey.failures.values.count { $0 == .notAsked }), "nodes")
        if (tally.nodes.map(\.name) + survey.failures.keys.map(\.text)).sorted() != names.map(\.text).sorted() {
            result.violate("not every node is listed exactly once")
        }
        if silent.contains(where: { survey.failures[names[$0]] == nil }) {
            result.violate("a silent node is not named")
        }
        return result
    }

    /// A node that downloaded for five of the last 30 minutes. Its images are public, which makes the report larger.
    private static func report(images: Int, _ random: inout SplitMix64) -> NodeReport {
        var report: NodeReport = NodeReport()
        report.summary.imageCount = UInt64(images)
        report.summary.peers = (0..<NodeReport.maxPeers).map { NodeReport.Flow(source: "node-\($0)", bytes: 1 << 30) }
        report.zones = (0..<3).map { NodeReport.Flow(source: "zone-\($0)", bytes: 1 << 30) }
        for interval in TrafficHistory.window(unixSeconds: unixSeconds).prefix(30) {
            report.history[interval] = Downloads(peers: 1 << 20)
        }
        for number in 0..<images {
            let bytes: [UInt8] = (0..<Digest.byteCount).map { _ in UInt8(truncatingIfNeeded: random.next()) }
            guard let digest = Digest(rawBytes: bytes) else { continue }
            var image: NodeReport.Image = NodeReport.Image(
                id: WireID(digest), rawBytes: 1 << 30, residentBytes: 1 << 28)
            (image.manifest, image.references) = (digest, ["registry.example.com/team/service-\(number):1.2.3"])
            report.images.append(image)
        }
        return report
    }
}
