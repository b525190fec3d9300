import ChunkCore

/// After a timeout, probes in the background find out whether the path to a peer works. So a reader pays for a broken
/// path once, and a peer is not skipped for a connection that broke.
extension PeerSelector {
    package enum ProbeResult: Sendable {
        case answered
        /// The response came only on a connection with small packets.
        case onlySmall
        case silent
    }

    struct Probing: Sendable {
        let began: Duration
        /// Nil while a probe is under way.
        var due: Duration?
        var failures: Int = 0
        /// The number of consecutive `onlySmall` results.
        var onlySmall: Int = 0
    }

    /// Time limit of each of a probe's two requests.
    package static let probeTime: Duration = .seconds(3)
    /// For so long after a timeout, chunks without a reader wait for the first probe.
    private static let suspectTime: Duration = .seconds(1)
    private static let longestProbePause: Duration = .seconds(30)
    private static let maxProbed: Int = 64

    /// Notes that a request of any kind has timed out.
    package mutating func noteTimeout(of peer: NodeName, now: Duration) {
        if probes[peer] == nil, probes.count < Self.maxProbed { probes[peer] = Probing(began: now, due: now) }
    }

    package var nextProbe: Duration? { probes.values.compactMap(\.due).min() }

    /// The peers to probe now. Report each result with `noteProbe`.
    package mutating func takeProbes(now: Duration) -> [NodeName] {
        let due: [NodeName] = probes.filter { $0.value.due.map { $0 <= now } == true }.keys.sorted()
        for peer in due { probes[peer]?.due = nil }
        return due
    }

    package mutating func noteProbe(of peer: NodeName, _ result: ProbeResult, now: Duration) {
        guard var probing: Probing = probes.removeValue(forKey: peer) else { return }
        troubles += 1
        if result == .answered {
            guard probing.failures > 0 || mayHaveLostConnection(peer) else { return }
            return change(peer, now) { $0.backOffUntil = min($0.backOffUntil, now) }
        }
        let pause: Duration = min(.seconds(1 << min(probing.failures, 8)), Self.longestProbePause)
        (probing.due, probing.failures) = (now + pause, probing.failures + 1)
        probing.onlySmall = result == .onlySmall ? probing.onlySmall + 1 : 0
        probes[peer] = probing
        change(peer, now) { [span = limits.stallBackOff] record in
            // It outlasts the next probe.
            record.backOffUntil = max(record.backOffUntil, now + pause + Self.probeTime * 3)
            record.backOffSpan = max(record.backOffSpan, span)
        }
        troubled.insert(peer)
    }

    package func failsProbes(_ peer: NodeName) -> Bool { probes[peer]?.failures ?? 0 > 0 }

    /// Whether the peer is in backoff, but a probe may end that in a moment.
    func isSuspect(_ peer: NodeName, now: Duration) -> Bool {
        guard let probing: Probing = probes[peer] else { return false }
        return probing.failures == 0 && now - probing.began < Self.suspectTime && mayHaveLostConnection(peer)
    }

    /// A peer that has never delivered, or fails again, may answer probes and nothing else.
    private func mayHaveLostConnection(_ peer: NodeName) -> Bool {
        isProven(peer) && peers[peer]?.failures == 1 && peers[peer]?.isRefusing == false
    }
}
