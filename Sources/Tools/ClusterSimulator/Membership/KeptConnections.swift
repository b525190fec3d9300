import PeerNetwork

/// The connections that a node keeps open for gossip. As in the agent, their number is limited, and the most recently
/// used ones are kept. The other side closes a connection that is idle for `idleTimeout`.
struct KeptConnections {
    static let limit = PeerClient.Limits().idleGossipConnections
    /// `PeerServerLimits.idleTimeout`.
    static let idleTimeout = Duration.seconds(150)

    /// The least recently used connection comes first.
    private var kept: [(to: Int, used: Duration)] = []

    /// Notes a request. Returns false when the request needs a new connection.
    mutating func use(_ to: Int, now: Duration) -> Bool {
        let at = kept.firstIndex { $0.to == to }
        let isOpen = at.map { now - kept[$0].used < Self.idleTimeout } ?? false
        if let at { kept.remove(at: at) } else if kept.count >= Self.limit { kept.removeFirst() }
        kept.append((to, now))
        return isOpen
    }
}
