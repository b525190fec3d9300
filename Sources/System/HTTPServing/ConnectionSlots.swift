import FairShare

/// Limits the connections of a server, and shares its slots fairly. Pure value.
///
/// When all are taken, a newcomer gets the slot of a connection that waits for its client: the one that has waited
/// longest, of the address with the most connections. So an address that opens many connections loses some of its own,
/// and a probe that opens one keeps it.
package struct ConnectionSlots<ID: Hashable & Sendable>: Sendable {
    package enum Entry: Equatable, Sendable {
        case free
        /// The newcomer has the slot of this connection, which is to be closed.
        case insteadOf(ID)
        /// There is no slot, since all other connections are being answered.
        case full
    }

    private struct Slot {
        let address: String
        /// The connection's turn among those that wait for their clients; nil while it is being answered.
        var waitingSince: UInt64?
    }

    private let limit: Int
    private let isPerAddress: Bool
    private var slots: [ID: Slot] = [:]
    private var byAddress: [String: Int] = [:]
    private var turn: UInt64 = 0

    /// - Parameter isPerAddress: for connections that keep their slots for as long as a client chooses. Addresses then
    ///   share twice the limit by `FairShare`.
    package init(limit: Int, isPerAddress: Bool = false) { (self.limit, self.isPerAddress) = (limit, isPerAddress) }

    package var count: Int { slots.count }

    /// Adds a new connection, which waits for its client.
    package mutating func enter(_ id: ID, from address: String) -> Entry {
        var entry = Entry.free
        let held: Int = isPerAddress ? byAddress[address] ?? 0 : 0
        if !FairShare.admits(holding: held, free: (isPerAddress ? 2 * limit : limit) - slots.count) {
            guard let loser, let other = slots[loser], byAddress[other.address, default: 0] >= held else {
                return .full
            }
            leave(loser)
            entry = .insteadOf(loser)
        }
        turn += 1
        slots[id] = Slot(address: address, waitingSince: turn)
        byAddress[address, default: 0] += 1
        return entry
    }

    /// Notes whether the connection waits for its client. A connection without a slot is ignored.
    package mutating func note(_ id: ID, isWaiting: Bool) {
        turn += 1
        slots[id]?.waitingSince = isWaiting ? turn : nil
    }

    package mutating func leave(_ id: ID) {
        guard let slot = slots.removeValue(forKey: id) else { return }
        byAddress[slot.address] = byAddress[slot.address].flatMap { $0 > 1 ? $0 - 1 : nil }
    }

    /// Takes away up to `count` slots, in the order in which newcomers would get them.
    package mutating func shed(_ count: Int) -> [ID] {
        var losers: [ID] = []
        while losers.count < count, let loser {
            leave(loser)
            losers.append(loser)
        }
        return losers
    }

    private var loser: ID? {
        var found: (id: ID, crowd: Int, since: UInt64)?
        for (id, slot) in slots {
            guard let since = slot.waitingSince else { continue }
            let crowd = byAddress[slot.address] ?? 0
            if let found, (found.crowd, since) > (crowd, found.since) { continue }
            found = (id, crowd, since)
        }
        return found?.id
    }
}
