import ChunkCore

/// Orders peers that wait for a scarce thing: the most urgent rank first, within a rank one request per peer in turn,
/// within a peer in the order of arrival. Pure value; the order depends only on the calls.
struct FairQueue {
    struct Entry: Equatable {
        let id: UInt64
        let bytes: Int
    }

    private struct RankQueue {
        /// The peers that wait, the next one first.
        var ring: [NodeName] = []
        var waiting: [NodeName: [Entry]] = [:]
    }

    private var lanes: [RankQueue] = PeerRank.allCases.map { _ in RankQueue() }
    private(set) var count = 0

    private static func lane(_ rank: PeerRank) -> Int {
        switch rank {
        case .demand: 0
        case .ahead: 1
        case .background: 2
        }
    }

    mutating func push(_ entry: Entry, _ peer: NodeName, _ rank: PeerRank) {
        let at = Self.lane(rank)
        if lanes[at].waiting[peer] == nil { lanes[at].ring.append(peer) }
        lanes[at].waiting[peer, default: []].append(entry)
        count += 1
    }

    /// Takes the next request of a peer that may go now: `mayGo` decides with the peer's entry in `states`. O(peers
    /// that wait).
    mutating func pop<State>(
        _ states: [NodeName: State], where mayGo: (State?) -> Bool
    ) -> (entry: Entry, peer: NodeName)? {
        for at in lanes.indices {
            guard let turn = lanes[at].ring.firstIndex(where: { mayGo(states[$0]) }) else { continue }
            let peer = lanes[at].ring.remove(at: turn)
            guard var entries = lanes[at].waiting[peer], !entries.isEmpty else { continue }
            let entry = entries.removeFirst()
            lanes[at].waiting[peer] = entries.isEmpty ? nil : entries
            if !entries.isEmpty { lanes[at].ring.append(peer) }
            count -= 1
            return (entry, peer)
        }
        return nil
    }

    /// Removes a request; false when it does not wait.
    mutating func remove(_ id: UInt64, _ peer: NodeName, _ rank: PeerRank) -> Bool {
        let at = Self.lane(rank)
        guard var entries = lanes[at].waiting[peer], let index = entries.firstIndex(where: { $0.id == id }) else {
            return false
        }
        entries.remove(at: index)
        lanes[at].waiting[peer] = entries.isEmpty ? nil : entries
        if entries.isEmpty { lanes[at].ring.removeAll { $0 == peer } }
        count -= 1
        return true
    }

    /// The peers that wait.
    var peers: Set<NodeName> { Set(lanes.flatMap(\.ring)) }
}
