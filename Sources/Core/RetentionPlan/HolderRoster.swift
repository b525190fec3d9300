import ChunkCore
import Gossip

/// A node with a `cluster.retain` budget, as gossip describes it.
package struct RetentionHolder: Equatable, Sendable {
    package let name: NodeName
    package let zone: String
    /// In bytes. It is the holder's weight in the rendezvous hash.
    package let budget: UInt64

    package init(name: NodeName, zone: String, budget: UInt64) {
        self.name = name
        self.zone = zone
        self.budget = budget
    }

    /// Nil if the node has no budget.
    package init?(_ record: NodeRecord) {
        guard record.retainBytes > 0 else { return nil }
        self.init(name: record.name, zone: record.zone, budget: record.retainBytes)
    }
}

/// The other holders and their last inventories, including holders that are away for less than the grace period.
struct HolderRoster: Sendable {
    struct Peer: Sendable {
        var holder: RetentionHolder
        var inventory: Inventory?
        /// When the inventory was requested, or else when the holder appeared.
        var heardAt: Duration
        var isMember = true
        /// Whether it is a member and its inventory is current.
        var isPresent = false
        /// Whether it has just appeared, and its first inventory is awaited.
        var isNew = false
        var isLost = false
    }

    private let limits: RetentionLimits
    private let startedAt: Duration
    private var table: [NodeName: Peer] = [:]
    private var replacedAt: Duration?

    init(limits: RetentionLimits, now: Duration) {
        self.limits = limits
        startedAt = now
    }

    /// The holders that are not lost, ordered by name.
    var peers: [Peer] { table.values.filter { !$0.isLost }.sorted { $0.holder.name < $1.holder.name } }

    /// The number of holders that have answered, and are neither lost nor draining.
    var stayingCount: Int { table.values.count { $0.inventory?.isDraining == false } }

    /// Whether there may be holders in their grace period that this process has never seen.
    func isStarting(now: Duration) -> Bool { now - startedAt < limits.grace }

    /// Whether a holder was lately replaced without a drain, so that the next may follow soon.
    func isReplacing(now: Duration) -> Bool { replacedAt.map { now - $0 < limits.grace } == true }

    func isHeld(_ id: WireID) -> Bool { table.values.contains { $0.inventory?[id]?.held.isEmpty == false } }

    mutating func setMembers(_ members: [RetentionHolder], now: Duration) {
        let names = Set(members.map(\.name))
        for name in table.keys { table[name]?.isMember = names.contains(name) }
        for member in members {
            // A new holder that appears while another is away is its replacement. Waiting for the old one would let a
            // pool's upgrade remove the second copy before the first is restored.
            if table[member.name] == nil,
                let replaced = peers.filter({ !$0.isMember }).min(by: { $0.heardAt < $1.heardAt })
            {
                table[replaced.holder.name] = nil
                if replaced.inventory?.isDraining != true { replacedAt = now }
            }
            table[member.name, default: Peer(holder: member, heardAt: now)].holder = member
        }
    }

    mutating func receive(_ inventory: Inventory, from name: NodeName, requestedAt: Duration) {
        guard var peer = table[name], peer.inventory == nil || requestedAt >= peer.heardAt else { return }
        peer.inventory = inventory
        peer.heardAt = requestedAt
        peer.isLost = false
        table[name] = peer
    }

    /// Decides which holders are present, away and lost.
    mutating func advance(to now: Duration) {
        for (name, peer) in table {
            let isCurrent = peer.isMember && now - peer.heardAt < limits.inventoryLifetime
            table[name]?.isPresent = isCurrent && peer.inventory != nil
            table[name]?.isNew = isCurrent && peer.inventory == nil
        }
        let staying = table.values.filter { !$0.isLost && $0.inventory?.isDraining != true }
        let isMinority = staying.count { !$0.isPresent } * 2 > staying.count + 1
        let grace = isMinority ? limits.partitionGrace : limits.grace
        for (name, peer) in table where !peer.isPresent && (peer.isLost || now - peer.heardAt >= grace) {
            table[name] = peer.isMember ? Peer(holder: peer.holder, heardAt: peer.heardAt, isLost: true) : nil
        }
    }
}
