import ChunkCore
import FetchScheduling

/// Faults of the paths between nodes, and the probes that follow them.
extension DistributionSimulation {
    func isLost(_ message: DistributionMessage, from: Int, at node: DistributionNode) -> Bool {
        guard from != options.nodes else { return false }
        switch message {
        case .chunk(let id, _, _): return nodes[from].hasWrongMTU || node.incoming[id]?.isCutOff == true
        case .end(let id, _): return node.incoming[id]?.isCutOff == true
        default: return false
        }
    }

    func forgetConnections() {
        for node in nodes { for id in node.incoming.keys { node.incoming[id]?.isCutOff = true } }
    }

    mutating func beginProbes(at node: DistributionNode) {
        for peer in node.selector.takeProbes(now: simulation.now) {
            guard let other: DistributionNode = numbers[peer].map({ nodes[$0] }) else { continue }
            let (result, time): (PeerSelector.ProbeResult, Duration) =
                !other.isUp
                ? (.silent, PeerSelector.probeTime * 2)
                : other.hasWrongMTU ? (.onlySmall, PeerSelector.probeTime) : (.answered, .zero)
            // The agent begins probes together with its announcements.
            let delay: Duration = .milliseconds(250) + time
            schedule(.probed(node: node.number, peer, result), at: simulation.now + delay)
        }
    }

    mutating func noteProbe(of peer: NodeName, _ result: PeerSelector.ProbeResult, at node: DistributionNode) {
        node.selector.noteProbe(of: peer, result, now: simulation.now)
        if node.isUp, let time: Duration = node.selector.nextProbe {
            schedule(.probe(node: node.number), at: max(time, simulation.now) + .nanoseconds(1))
        }
    }
}
