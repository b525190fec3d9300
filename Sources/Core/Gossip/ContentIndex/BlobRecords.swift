import ChunkCore

/// All that is known about one blob: records, ordered by node number, and exact residency from replies.
struct BlobRecords: Sendable {
    /// One node's record. It takes 32 bytes.
    struct Entry: Sendable {
        let node: UInt32
        /// The node's own count of its records; 0 for a hint.
        var version: UInt32
        /// The time when the record was last announced or named, in seconds.
        var heard: UInt32
        var state: ContentRecord.State
        var bucketCount: UInt8
        /// Whether the record came from the node itself. Otherwise a tracker named it, and it is a hint.
        var isAnnounced: Bool
        var low: UInt64
        var high: UInt64

        /// An entry from a node's own record, or (`version` nil) from a tracker's hint.
        init(node: UInt32, version: UInt32?, heard: UInt32, _ record: ContentRecord) {
            self.node = node
            self.version = version ?? 0
            self.heard = heard
            isAnnounced = version != nil
            state = record.state
            bucketCount = UInt8(record.coverage.bucketCount)
            low = record.coverage.low
            high = record.coverage.high
        }

        var record: ContentRecord {
            ContentRecord(state, coverage: Coverage(bucketCount: Int(bucketCount), low: low, high: high))
        }

        /// This entry combined with a tracker's hint. A hint may add to what the node said itself, but removes nothing
        /// of it.
        func informed(by hint: Entry) -> Entry {
            guard isAnnounced else { return hint }
            guard state != .gone, hint.record.fraction > record.fraction else { return self }
            var entry = self
            (entry.state, entry.bucketCount, entry.low, entry.high) = (
                hint.state, hint.bucketCount, hint.low, hint.high
            )
            return entry
        }
    }

    /// One node's exact residency, from a reply.
    struct Exact: Sendable {
        let node: UInt32
        var window: ResidencyWindow
        var learned: Duration
    }

    private(set) var entries: [Entry] = []
    /// A number that grows when a node becomes interested in the blob, or is no longer interested.
    private(set) var interest: UInt64 = 0
    /// The exact residency of nodes, oldest first.
    private(set) var exact: [Exact] = []

    var isEmpty: Bool { entries.isEmpty && exact.isEmpty }

    /// The index of the node's entry, or the index at which it would be inserted.
    private func place(of node: UInt32) -> Int { entries.firstSortedIndex { $0.node >= node } }

    subscript(_ node: UInt32) -> Entry? {
        let at = place(of: node)
        return at < entries.count && entries[at].node == node ? entries[at] : nil
    }

    /// Adds a node's entry, or replaces it and returns the old one.
    mutating func put(_ entry: Entry) -> Entry? {
        let at = place(of: entry.node)
        if at < entries.count, entries[at].node == entry.node {
            let old = entries[at]
            if (old.state == .gone) != (entry.state == .gone) { interest += 1 }
            entries[at] = entry
            return old
        }
        interest += 1
        // The array grows by a quarter instead of doubling, to save memory.
        if entries.count == entries.capacity { entries.reserveCapacity(entries.count + max(4, entries.count / 4)) }
        entries.insert(entry, at: at)
        return nil
    }

    /// Notes that a node's record is still valid.
    mutating func renew(_ node: UInt32, heard: UInt32) {
        let at = place(of: node)
        if at < entries.count, entries[at].node == node { entries[at].heard = heard }
    }

    /// Adds hints, ordered by node, for at most `room` further nodes, and drops hints last heard before `oldest`.
    /// `note` is called for each entry that is added (1) or removed (-1).
    mutating func hear(_ hints: [Entry], room: Int, oldest: UInt32, note: (Entry, Int) -> Void) {
        var merged: [Entry] = []
        merged.reserveCapacity(entries.count + min(hints.count, max(0, room)))
        var room = room
        var hasChanged = false
        var at = 0
        func keep(_ entry: Entry) {
            if entry.isAnnounced || entry.heard >= oldest {
                merged.append(entry)
            } else {
                note(entry, -1)
                hasChanged = true
            }
        }
        for hint in hints {
            while at < entries.count, entries[at].node < hint.node {
                keep(entries[at])
                at += 1
            }
            if at < entries.count, entries[at].node == hint.node {
                note(entries[at], -1)
                merged.append(entries[at].informed(by: hint))
                note(merged[merged.count - 1], 1)
                at += 1
            } else if room > 0, merged.last?.node != hint.node {
                room -= 1
                merged.append(hint)
                note(hint, 1)
                hasChanged = true
            }
        }
        while at < entries.count {
            keep(entries[at])
            at += 1
        }
        if hasChanged { interest += 1 }
        entries = merged
    }

    /// Removes the entries for which `isRemoved` is true, and returns them.
    mutating func remove(where isRemoved: (Entry) -> Bool) -> [Entry] {
        let gone = entries.filter(isRemoved)
        guard !gone.isEmpty else { return [] }
        entries.removeAll(where: isRemoved)
        interest += 1
        return gone
    }

    // MARK: - Exact residency

    mutating func learn(_ fact: Exact, limit: Int) {
        exact.removeAll { $0.node == fact.node }
        if exact.count >= limit { exact.removeFirst() }
        exact.append(fact)
    }

    /// Notes one chunk in the node's exact residency. False when nothing is known there for this chunk.
    mutating func amend(_ node: UInt32, _ chunk: Int, _ isResident: Bool, now: Duration) -> Bool {
        guard let at = exact.firstIndex(where: { $0.node == node }), exact[at].window.set(chunk, isResident) else {
            return false
        }
        exact[at].learned = now
        return true
    }

    mutating func forgetExact(where isForgotten: (Exact) -> Bool) { exact.removeAll(where: isForgotten) }
}
