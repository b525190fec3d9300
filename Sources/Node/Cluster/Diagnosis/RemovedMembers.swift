import ChunkCore
import Gossip
import Synchronization

/// Members that vanished because their machines were removed on purpose. Reports and metrics treat them like members that
/// left. It influences no decision. A value.
struct RemovedMembers {
    /// The boot of each, so that a new node with the same name is not taken for it.
    private var boots: [NodeName: UInt64] = [:]

    var isEmpty: Bool { boots.isEmpty }

    func contains(_ member: Member) -> Bool { member.isSilent && boots[member.record.name] == member.record.boot }

    /// How many of them the membership has in each state. `member` looks one up.
    func counts(_ member: (NodeName) -> Member?) -> (suspect: Int, dead: Int) {
        let states = boots.keys.compactMap(member).filter(contains).map(\.state)
        return (states.count { $0 == .suspect }, states.count { $0 == .dead })
    }

    mutating func insert(_ record: NodeRecord) { boots[record.name] = record.boot }

    /// Forgets the members that are back or gone, and returns the silent ones that are not known to be removed.
    mutating func unexplained(among members: [Member]) -> [NodeRecord] {
        let known = self
        boots = [:]
        for member in members where known.contains(member) { insert(member.record) }
        return members.filter { $0.isSilent && !known.contains($0) }.map(\.record)
    }
}

extension Member {
    fileprivate var isSilent: Bool { state == .suspect || state == .dead }
}

extension ClusterNode {
    /// Passes the names of members that stopped answering to `removed`, which returns those that were removed from the
    /// cluster, or nil if it cannot tell.
    package func checkSilentMembers(batchSize: Int, removed: ([String]) async -> [String]?) async {
        let counts = view.state.withLock { $0.membership.counts }
        guard counts.suspect + counts.dead > 0 || !view.removed.withLock({ $0.isEmpty }) else { return }
        let members = view.snapshot.membership.members
        let silent = view.removed.withLock { $0.unexplained(among: members) }
        for start in stride(from: 0, to: silent.count, by: batchSize) {
            let batch = silent[start...].prefix(batchSize)
            guard let names = await removed(batch.map(\.name.text)) else { return }
            for record in batch where names.contains(record.name.text) { view.removed.withLock { $0.insert(record) } }
        }
    }
}
