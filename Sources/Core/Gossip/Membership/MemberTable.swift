import ChunkCore

/// All members that a node knows, with the digests that anti-entropy compares. The node itself is in slot 0. A member
/// keeps its slot as long as it is known.
///
/// Memory limits a view of 10,000 members (and a simulation of 10,000 views), so a member takes 24 bytes in addition to
/// the shared record, and at most 16 bytes in the index.
struct MemberTable {
    struct Entry {
        var record: NodeRecord
        /// The time when the member got its state, on the caller's clock.
        var sinceMilliseconds: Int64
        /// The round-trip time; 0 when it was not measured.
        var roundTripMicroseconds: UInt32
        var state: MemberState

        /// Whether the member counts as alive in digests. A suspicion is a local matter until it ends.
        var isLive: Bool { state == .alive || state == .suspect }
    }

    /// The members by slot. Nil where a member was forgotten.
    private(set) var slots: [Entry?]
    private var free: [Int] = []
    /// A hash table with open addressing and linear probing. An element is a slot number or `empty`. At most half of
    /// them are used.
    private var index: [UInt32]
    private static let empty = UInt32.max

    private(set) var count = 1
    /// Number of members by state.
    private(set) var counts: (alive: Int, suspect: Int, dead: Int, left: Int) = (1, 0, 0, 0)
    /// The digest of all living members: the sum of the buckets.
    private(set) var root: UInt64 = 0
    private(set) var buckets = [UInt64](repeating: 0, count: MembershipLimits.bucketCount)

    init(own: NodeRecord, now: Duration) {
        slots = [Entry(record: own, sinceMilliseconds: now.milliseconds, roundTripMicroseconds: 0, state: .alive)]
        index = [UInt32](repeating: Self.empty, count: 16)
        insertIntoIndex(0, hash: own.nameHash)
        add(StableHash.member(own), to: own.nameHash)
    }

    /// Reserves room for `more` members at once.
    mutating func reserve(_ more: Int) {
        let wanted = min(count + more, MembershipLimits.maxMembers)
        slots.reserveCapacity(wanted)
        var size = index.count
        while size < wanted * 2 { size *= 2 }
        if size > index.count { rebuildIndex(size: size) }
    }

    var liveCount: Int { counts.alive + counts.suspect }

    subscript(slot: Int) -> Entry? { slot < slots.count ? slots[slot] : nil }

    // MARK: - Index

    func find(_ name: NodeName) -> Int? { find(hash: StableHash.name(name)) { $0.name == name } }

    /// The first member whose name has this hash.
    func find(hash: UInt64) -> Int? { find(hash: hash) { _ in true } }

    private func find(hash: UInt64, where isIt: (NodeRecord) -> Bool) -> Int? {
        var at = Int(truncatingIfNeeded: hash) & (index.count - 1)
        while index[at] != Self.empty {
            let slot = Int(index[at])
            if let record = slots[slot]?.record, record.nameHash == hash, isIt(record) { return slot }
            at = (at + 1) & (index.count - 1)
        }
        return nil
    }

    private mutating func insertIntoIndex(_ slot: Int, hash: UInt64) {
        var at = Int(truncatingIfNeeded: hash) & (index.count - 1)
        while index[at] != Self.empty { at = (at + 1) & (index.count - 1) }
        index[at] = UInt32(slot)
    }

    private mutating func rebuildIndex(size: Int) {
        index = [UInt32](repeating: Self.empty, count: size)
        for (slot, entry) in slots.enumerated() {
            if let entry { insertIntoIndex(slot, hash: entry.record.nameHash) }
        }
    }

    // MARK: - Changes

    private mutating func add(_ hash: UInt64, to nameHash: UInt64) {
        root &+= hash
        buckets[StableHash.bucket(nameHash)] &+= hash
    }

    private mutating func count(_ state: MemberState, _ change: Int) {
        switch state {
        case .alive: counts.alive += change
        case .suspect: counts.suspect += change
        case .dead: counts.dead += change
        case .left: counts.left += change
        }
    }

    /// The member's present part of the digests. A member that does not live has none.
    private func contribution(_ entry: Entry) -> UInt64 { entry.isLive ? StableHash.member(entry.record) : 0 }

    /// Adds a member whose name is not known. Nil when there are `limit` members already.
    mutating func insert(_ record: NodeRecord, limit: Int, now: Duration) -> Int? {
        guard count < limit else { return nil }
        let entry = Entry(
            record: record, sinceMilliseconds: now.milliseconds, roundTripMicroseconds: 0, state: .alive)
        let slot: Int
        if let reused = free.popLast() {
            slots[reused] = entry
            slot = reused
        } else {
            slots.append(entry)
            slot = slots.count - 1
        }
        count += 1
        counts.alive += 1
        if count * 2 > index.count {
            rebuildIndex(size: index.count * 2)
        } else {
            insertIntoIndex(slot, hash: record.nameHash)
        }
        add(StableHash.member(record), to: record.nameHash)
        return slot
    }

    /// Gives a member a state, and a newer record when there is one.
    mutating func set(_ slot: Int, _ state: MemberState, record: NodeRecord? = nil, now: Duration) {
        guard var entry = self[slot] else { return }
        add(0 &- contribution(entry), to: entry.record.nameHash)
        count(entry.state, -1)
        if let record { entry.record = record }
        entry.state = state
        entry.sinceMilliseconds = now.milliseconds
        slots[slot] = entry
        count(state, 1)
        add(contribution(entry), to: entry.record.nameHash)
    }

    mutating func setRoundTrip(_ slot: Int, microseconds: UInt32) {
        slots[slot]?.roundTripMicroseconds = microseconds
    }

    /// Forgets members. Each call rebuilds the index, which is expensive, so forget many at once.
    mutating func remove(_ gone: [Int]) {
        for slot in gone {
            guard let entry = self[slot] else { continue }
            add(0 &- contribution(entry), to: entry.record.nameHash)
            count(entry.state, -1)
            slots[slot] = nil
            free.append(slot)
            count -= 1
        }
        if !gone.isEmpty { rebuildIndex(size: index.count) }
    }
}

extension Duration {
    /// Whole milliseconds.
    var milliseconds: Int64 {
        let parts = components
        return parts.seconds * 1_000 + parts.attoseconds / 1_000_000_000_000_000
    }

    /// Whole microseconds.
    var microseconds: Int64 {
        let parts = components
        return parts.seconds * 1_000_000 + parts.attoseconds / 1_000_000_000_000
    }
}
