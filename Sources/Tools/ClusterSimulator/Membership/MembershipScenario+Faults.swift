import ChunkCore
import Gossip

extension MembershipScenario {
    /// An id that differs for different numbers.
    static func blob(_ number: UInt64) -> WireID {
        var words = SplitMix64(seed: number)
        let bytes = (0..<WireID.byteCount).map { _ in UInt8(truncatingIfNeeded: words.next()) }
        guard let id = WireID(rawBytes: bytes) else { preconditionFailure("32 bytes are an id") }
        return id
    }

    // MARK: - False deaths

    /// Lifeguard's anomaly: a slow node runs for some time, then stands still for some time. Here that is 20 s and 1 s
    /// on average, and 5 s at most.
    static let slowness = Stalls(running: .seconds(20), stalled: .seconds(1), longest: .seconds(5))

    static func falseDead(_ options: Options, _ report: inout SimulationReport) {
        var cluster = cluster(options, warmUp: nil, countsBytes: false)
        let slow = max(1, options.nodes / 20)
        for number in 0..<slow {
            cluster.simulation.setStalls(slowness, of: number * (options.nodes / slow))
        }
        let length = options.duration ?? .seconds(24 * 3600)
        cluster.run(until: length)
        report.add("simulated", length.inSeconds / 3600, "h")
        report.add("slow nodes", Double(slow), "")
        report.add("suspicions begun at nodes", Double(cluster.suspicions), "")
        report.add(
            "refutations", Double(cluster.nodes.reduce(0) { $0 + $1.statistics.refutations }), "")
        report.add("probes", Double(cluster.nodes.reduce(0) { $0 + $1.statistics.probes }), "")
        report.add("probes failed", Double(cluster.nodes.reduce(0) { $0 + $1.statistics.probesFailed }), "")
        report.add("false deaths", Double(cluster.falseDeaths), "", target: 0)
        for number in 0..<slow { cluster.simulation.setStalls(nil, of: number * (options.nodes / slow)) }
        expectAgreement(&cluster, within: .seconds(300), "slow nodes recovered: all agree after", &report)
    }

    // MARK: - Partition

    static func partition(_ options: Options, _ report: inout SimulationReport) {
        var cluster = cluster(options)
        // All seeds are on one side.
        let half = options.nodes / 2
        for number in 0..<half { cluster.simulation.setGroup(1, of: number) }
        let cut = cluster.simulation.now
        var settled: Double?
        while cluster.simulation.now < cut + .seconds(600) {
            cluster.run(until: cluster.simulation.now + .seconds(5))
            let isCut = cluster.nodes.indices.allSatisfy { number in
                let counts = cluster.nodes[number].counts
                return counts.alive + counts.suspect == (number < half ? half : options.nodes - half)
            }
            if isCut {
                settled = (cluster.simulation.now - cut).inSeconds
                break
            }
        }
        if let settled {
            report.add("halves settled after", settled, "s")
        } else {
            report.violate("ten minutes after the cut a half still has members of the other")
        }
        let before = cluster.simulation.totalTraffic.sentBytes
        for number in 0..<half { cluster.simulation.setGroup(0, of: number) }
        expectAgreement(&cluster, within: .seconds(900), "healed: all agree after", &report)
        let bytes = Double(cluster.simulation.totalTraffic.sentBytes - before)
        report.add("healing: frame bytes per node", bytes / Double(options.nodes), "B")
    }

    // MARK: - Restarts and joins

    static func restart(_ options: Options, _ report: inout SimulationReport) {
        var cluster = cluster(options)
        let start = cluster.simulation.now
        var order = Array(cluster.nodes.indices)
        order.shuffle(using: &cluster.simulation.random)
        for (place, number) in order.enumerated() {
            cluster.run(until: start + .seconds(10) * (Double(place) / Double(order.count)))
            cluster.simulation.stop(number)
            cluster.restart(number, clockError: number % 10 == 0 ? -3_600_000 : 0)
        }
        expectAgreement(&cluster, within: .seconds(900), "last restarted: all agree after", &report)
        report.add("false deaths", Double(cluster.falseDeaths), "", target: 0)
    }

    static func joinStorm(_ options: Options, _ report: inout SimulationReport) {
        var cluster = cluster(options)
        let before = cluster.simulation.totalTraffic.sentBytes
        let seedBefore = cluster.simulation.traffic(of: 0).sentBytes
        cluster.addCold(options.joining)
        expectAgreement(&cluster, within: .seconds(900), "all agree after", &report)
        report.add("joining", Double(options.joining), "")
        let bytes = Double(cluster.simulation.totalTraffic.sentBytes - before)
        report.add("frame bytes per node", bytes / Double(cluster.nodes.count), "B")
        report.add("frame bytes of one seed", Double(cluster.simulation.traffic(of: 0).sentBytes - seedBefore), "B")
        report.add("false deaths", Double(cluster.falseDeaths), "", target: 0)
    }

    // MARK: - New names for all

    /// A tenth of the nodes at a time leaves and comes back under new names. The table has room for the nodes and for
    /// two thirds as many that have gone. The real table has this proportion in a cluster of 10,000 nodes.
    static func rolling(_ options: Options, _ report: inout SimulationReport) {
        let room = options.nodes * MembershipLimits.maxMembers / 10_000
        var cluster = cluster(options, countsBytes: false, maxMembers: room)
        let step = max(1, options.nodes / 10)
        for first in stride(from: 0, to: options.nodes, by: step) {
            let leaving = first..<min(first + step, options.nodes)
            for number in leaving { cluster.act(number, .leave) }
            cluster.run(until: cluster.simulation.now + .seconds(4))
            for number in leaving { cluster.simulation.stop(number) }
            // The seeds are the nodes that discovery would name at this time. At the end none of the first seeds is
            // left.
            cluster.seedNumbers = Array((0..<cluster.nodes.count).filter { cluster.simulation.isUp($0) }.suffix(3))
            cluster.addCold(leaving.count)
            cluster.run(until: cluster.simulation.now + .seconds(6))
        }
        report.add("names in all", Double(cluster.nodes.count), "")
        report.add("members that a table holds", Double(room), "")
        expectAgreement(&cluster, within: .seconds(120), "last new name: all agree after", &report)
        let refused = cluster.nodes.reduce(0) { $0 + $1.statistics.refusedFull }
        report.add("living members that found no place", Double(refused), "", target: 0)
    }

    // MARK: - One-way loss

    static func oneWay(_ options: Options, _ report: inout SimulationReport) {
        var cluster = cluster(options)
        // All messages in one direction are lost between each of a few nodes and half of the others.
        let odd = max(1, options.nodes / 20)
        for number in 0..<odd {
            for other in odd..<options.nodes where other % 2 == 0 {
                let link = number % 2 == 0 ? Link(from: number, to: other) : Link(from: other, to: number)
                cluster.simulation.setLink(link, LinkModel(loss: 1))
            }
        }
        cluster.run(until: .seconds(605))
        report.add("nodes with one-way loss to half of the others", Double(odd), "")
        report.add("suspicions begun at nodes", Double(cluster.suspicions), "")
        report.add("false deaths", Double(cluster.falseDeaths), "", target: 0)
        for number in 0..<odd {
            for other in odd..<options.nodes {
                cluster.simulation.setLink(Link(from: number, to: other), nil)
                cluster.simulation.setLink(Link(from: other, to: number), nil)
            }
        }
        expectAgreement(&cluster, within: .seconds(300), "healed: all agree after", &report)
    }

    // MARK: - Checking

    /// Runs until all views are equal and right, and reports the time that it took.
    static func expectAgreement(
        _ cluster: inout MembershipCluster, within limit: Duration, _ name: String, _ report: inout SimulationReport
    ) {
        let start = cluster.simulation.now
        while cluster.simulation.now < start + limit {
            cluster.run(until: cluster.simulation.now + .milliseconds(500))
            // When frames are lost, some node of a large cluster always suspects a member.
            if cluster.disagreement(allowingSuspects: true) == nil {
                report.add(name, (cluster.simulation.now - start).inSeconds, "s")
                return
            }
        }
        report.violate("\(name): not in \(limit.inSeconds) s: \(cluster.disagreement(allowingSuspects: true) ?? "")")
    }
}
