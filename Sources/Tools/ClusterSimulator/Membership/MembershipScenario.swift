import Gossip

/// The experiments with membership. Each builds its cluster from the node count and the seed, and reports figures.
package enum MembershipScenario: String, CaseIterable, Sendable {
    /// Nothing happens. Measures the cost.
    case idle
    /// A record changes. Measures the time until all nodes know.
    case change
    /// A long time with losses and slow nodes. Counts living nodes that are declared dead.
    case falseDead = "false-dead"
    /// The cluster is cut in two until each half considers the other dead, and is then healed.
    case partition
    /// All nodes restart within ten seconds, a tenth of them with a clock that went back.
    case restart
    /// A rolling update gives every node a new name, in a table that has no room for all of them.
    case rolling
    /// Many cold nodes join at once.
    case joinStorm = "join-storm"
    /// Some nodes cannot send to half of the others, and some cannot receive from half of the others.
    case oneWay = "one-way"

    /// Options of the scenarios. Each scenario sets everything else itself.
    package struct Options: Sendable {
        package var nodes: Int
        package var seed: UInt64
        /// Chance that a frame is lost.
        package var loss = 0.01
        /// Duration of `idle` and `false-dead`.
        package var duration: Duration?
        /// Number of nodes that join in `join-storm`.
        package var joining = 1_000
        /// Number of changes in `change`.
        package var repetitions = 5

        package init(nodes: Int, seed: UInt64) {
            self.nodes = nodes
            self.seed = seed
        }
    }

    package func run(_ options: Options) -> SimulationReport {
        var report = SimulationReport(
            simulation: "membership", scenario: rawValue, nodes: options.nodes, seed: options.seed)
        switch self {
        case .idle: Self.idle(options, &report)
        case .change: Self.change(options, &report)
        case .falseDead: Self.falseDead(options, &report)
        case .partition: Self.partition(options, &report)
        case .restart: Self.restart(options, &report)
        case .rolling: Self.rolling(options, &report)
        case .joinStorm: Self.joinStorm(options, &report)
        case .oneWay: Self.oneWay(options, &report)
        }
        return report
    }

    /// A cluster of nodes that know one another, with the network of an ordinary data centre and the given losses. It has
    /// run for `warmUp`.
    static func cluster(
        _ options: Options, warmUp: Duration? = .seconds(5), countsBytes: Bool = true,
        maxMembers: Int = MembershipLimits.maxMembers
    ) -> MembershipCluster {
        var settings = MembershipCluster.Settings(nodes: options.nodes, seed: options.seed)
        settings.countsBytes = countsBytes
        settings.configuration.maxMembers = maxMembers
        settings.network.loss = options.loss
        var cluster: MembershipCluster = MembershipCluster(settings)
        cluster.addKnown(options.nodes)
        if let warmUp { cluster.run(until: warmUp) }
        return cluster
    }

    // MARK: - Idle

    private static func idle(_ options: Options, _ report: inout SimulationReport) {
        var cluster = cluster(options, warmUp: .seconds(10))
        let before = (cluster.simulation.totalTraffic, cluster.requests, cluster.suspicions, cluster.handshakes)
        let length = options.duration ?? .seconds(60)
        cluster.run(until: .seconds(10) + length)
        let after = (cluster.simulation.totalTraffic, cluster.requests, cluster.suspicions, cluster.handshakes)
        let scale = Double(options.nodes) * length.inSeconds
        let bytes = Double(after.0.sentBytes - before.0.sentBytes)
        let frames = after.0.sentMessages - before.0.sentMessages
        let requests = after.1 - before.1
        let overhead =
            requests * MembershipCluster.requestOverhead
            + (Int(frames) - requests) * MembershipCluster.answerOverhead
        report.add("frame bytes per node and second", bytes / scale, "B")
        report.add(
            "with HTTP heads and TLS records", (bytes + Double(overhead)) / scale, "B",
            target: options.nodes <= 1_000 ? 2_000 : 5_000)
        let handshakes = after.3 - before.3
        report.add(
            "and with TLS handshakes of new connections",
            (bytes + Double(overhead + handshakes * MembershipCluster.handshakeBytes)) / scale, "B")
        report.add("frames per node and second", Double(frames) / scale, "")
        report.add("requests per node and second", Double(requests) / scale, "")
        // If several nodes suspect the same member, each counts.
        report.add("suspicions begun at nodes", Double(after.2 - before.2), "")
        report.add("false deaths", Double(cluster.falseDeaths), "", target: 0)
    }

    // MARK: - Time until all know

    private static func change(_ options: Options, _ report: inout SimulationReport) {
        var cluster = cluster(options)
        let before = cluster.simulation.totalTraffic.sentBytes
        var records: [Spread] = []
        for round in 0..<options.repetitions { records.append(spread(ofRecord: round, &cluster)) }
        let bytes = Double(cluster.simulation.totalTraffic.sentBytes - before)
        add("record changed", records, &report)
        report.add(
            "frame bytes per node and change (probes meanwhile included)",
            bytes / Double(options.nodes * options.repetitions), "B")
        var deaths: [Spread] = []
        var detected: [Double] = []
        for round in 0..<min(2, options.repetitions) {
            let victim = options.nodes / 2 + round
            let (spread, seconds) = spread(ofDeath: victim, &cluster)
            deaths.append(spread)
            detected.append(seconds)
        }
        report.add("node killed: first dead verdict after (worst)", detected.max() ?? 0, "s")
        add("dead verdict", deaths, &report)
        report.add("false deaths", Double(cluster.falseDeaths), "", target: 0)
    }

    /// The times at which 99 % and all of the nodes had learned of a fact, in seconds. Infinite when that took more
    /// than a minute.
    private struct Spread {
        var most = Double.infinity
        var all = Double.infinity

        /// `times` are those at which nodes learned of the fact, ascending, out of `present` nodes.
        init(_ times: [Duration], of present: Int, since start: Duration) {
            let needed: Int = (present * 99 + 99) / 100
            if times.count >= needed { most = (times[needed - 1] - start).inSeconds }
            if times.count >= present { all = (times[present - 1] - start).inSeconds }
        }
    }

    private static func add(_ what: String, _ spreads: [Spread], _ report: inout SimulationReport) {
        let isVerdict = what.hasPrefix("dead")
        report.add(
            "\(what): known to 99 % (worst)", spreads.map(\.most).max() ?? 0, "s", target: isVerdict ? nil : 2.5)
        report.add("\(what): known to all (worst)", spreads.map(\.all).max() ?? 0, "s", target: isVerdict ? nil : 5)
    }

    private static func follow(_ cluster: inout MembershipCluster) -> Spread {
        let start = cluster.simulation.now
        let present = cluster.present.count
        cluster.run(until: start + .seconds(60)) { $0.seenCount >= present }
        let spread: Spread = Spread(cluster.seenAt.compactMap { $0 }.sorted(), of: present, since: start)
        cluster.run(until: cluster.simulation.now + .seconds(5))
        return spread
    }

    private static func spread(ofRecord round: Int, _ cluster: inout MembershipCluster) -> Spread {
        let origin = (round * 7919 + 11) % cluster.nodes.count
        let own = cluster.nodes[origin].own
        cluster.beginWatch(.record(own.name, incarnation: own.incarnation + 1), origin: origin)
        cluster.act(origin, .update(address: own.address, zone: "moved-\(round)", version: own.version))
        return follow(&cluster)
    }

    private static func spread(ofDeath victim: Int, _ cluster: inout MembershipCluster) -> (Spread, Double) {
        let killed = cluster.simulation.now
        cluster.beginWatch(.dead(cluster.names[victim]), origin: victim)
        cluster.simulation.stop(victim)
        cluster.run(until: killed + .seconds(300)) { $0.seenCount >= 2 }
        let first = cluster.simulation.now
        let present = cluster.present.count
        // The victim itself counts as informed.
        cluster.run(until: first + .seconds(120)) { $0.seenCount >= present + 1 }
        let times = cluster.seenAt.enumerated().filter { $0.offset != victim }.compactMap(\.element).sorted()
        return (Spread(times, of: present, since: first), (first - killed).inSeconds)
    }
}
