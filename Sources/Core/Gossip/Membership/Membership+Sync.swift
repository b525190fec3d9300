import ChunkCore

/// Anti-entropy. Two nodes first compare one digest. If it differs, they compare 256 digests, one per bucket. Then one
/// node lists its members in a few buckets that differ, in 19 bytes per member, and only the records that one of the
/// two nodes lacks are sent. No list is kept between the steps.
extension Membership {
    mutating func startSync(_ now: Duration) {
        nextSync = now + jittered(configuration.syncInterval)
        replaceOnePartner()
        guard let slot = randomMember() else { return }
        awaitedSyncs = 1
        send(.syncDigest(root: table.root), to: slot)
    }

    /// Step 1 at the asked node. It does not answer when both nodes know the same.
    mutating func handleSyncDigest(_ root: UInt64, from: NodeName) {
        guard root != table.root else { return }
        // This node's record is sent too, since a new member knows only an address of this node.
        answer(.syncBuckets(table.buckets), items: [.record(own)], to: from)
    }

    /// Whether gossip has settled here: there is no news to send, and nothing has changed for `quietTime`.
    func isQuiet(_ now: Duration) -> Bool { queue.isEmpty && now - lastChange >= configuration.quietTime }

    /// Handles a digest that came with a probe. It counts only when neither node has news to send.
    mutating func handleProbeDigest(_ root: UInt64, from: NodeName, now: Duration) {
        guard root != table.root, isQuiet(now), now >= quietSyncNotBefore else { return }
        quietSyncNotBefore = now + quietSyncPause
        quietSyncPause = min(quietSyncPause * 2, configuration.syncInterval)
        handleSyncDigest(root, from: from)
    }

    /// Step 2 at the asking node: lists its members in some of the buckets that differ.
    mutating func handleSyncBuckets(_ theirs: [UInt64], from: NodeName) {
        guard theirs.count == MembershipLimits.bucketCount, awaitedSyncs > 0 else {
            statistics.refusedMessages += 1
            return
        }
        awaitedSyncs -= 1
        let differing = theirs.indices.filter { theirs[$0] != table.buckets[$0] }
        guard !differing.isEmpty else { return }
        var sizes = [Int](repeating: 0, count: MembershipLimits.bucketCount)
        for case let entry? in table.slots { sizes[StableHash.bucket(entry.record.nameHash)] += 1 }
        // The list starts at a random bucket, so that several exchanges at once cover different parts.
        let start = Int.random(in: 0..<differing.count, using: &random)
        var chosen = [Bool](repeating: false, count: MembershipLimits.bucketCount)
        var buckets: [UInt8] = []
        var total = 0
        for step in differing.indices {
            let bucket = differing[(start + step) % differing.count]
            guard total + sizes[bucket] <= Self.summaryEntries || total == 0 else { break }
            total += sizes[bucket]
            chosen[bucket] = true
            buckets.append(UInt8(bucket))
        }
        syncCoveredAll = buckets.count == differing.count
        var entries: [SummaryEntry] = []
        for slot in table.slots.indices {
            guard let entry = table[slot], chosen[StableHash.bucket(entry.record.nameHash)],
                entries.count < MembershipLimits.maxSummaryEntries
            else { continue }
            entries.append(
                SummaryEntry(
                    nameHash: entry.record.nameHash, incarnation: entry.record.incarnation,
                    isGone: !entry.isLive))
        }
        answer(.syncSummary(buckets: buckets, entries: entries), to: from)
    }

    /// Maximum number of entries in a summary of several buckets. If all of them differ, their records (230 bytes and
    /// more each) fill the 56 KiB of one answer.
    private static let summaryEntries = 256

    /// Step 3 at the asked node: sends the records that the asking node lacks, and requests the records that it lacks
    /// itself.
    mutating func handleSyncSummary(
        _ buckets: [UInt8], _ entries: [SummaryEntry], from: NodeName, now: Duration
    ) {
        guard entries.count <= MembershipLimits.maxSummaryEntries else {
            statistics.refusedMessages += 1
            return
        }
        var chosen = [Bool](repeating: false, count: MembershipLimits.bucketCount)
        for bucket in buckets { chosen[Int(bucket)] = true }
        var theirs: [UInt64: SummaryEntry] = [:]
        for entry in entries where chosen[StableHash.bucket(entry.nameHash)] { theirs[entry.nameHash] = entry }
        var budget = allowance(now)
        var items: [GossipItem] = []
        var wants: [UInt64] = []
        var isPartial = false
        let start = Int.random(in: 0..<table.slots.count, using: &random)
        for step in table.slots.indices {
            let slot = (start + step) % table.slots.count
            guard let entry = table[slot], chosen[StableHash.bucket(entry.record.nameHash)] else { continue }
            let their = theirs.removeValue(forKey: entry.record.nameHash)
            if wantsMore(of: slot, entry, than: their) { wants.append(entry.record.nameHash) }
            if !add(lacking(slot, entry, their), to: &items, &budget) { isPartial = true }
        }
        // Members that are not known here, in the order in which the other node listed them.
        for entry in entries where !entry.isGone && theirs[entry.nameHash] != nil { wants.append(entry.nameHash) }
        spend(items)
        if wants.isEmpty, items.isEmpty, !isPartial { return }
        answer(
            .syncReply(
                wants: Array(wants.prefix(MembershipLimits.maxWants)),
                isPartial: isPartial || wants.count > MembershipLimits.maxWants),
            items: items, to: from)
    }

    /// Whether the other node has a newer record of a member. If it claims that a living member is dead, the claim is
    /// checked by a probe, as such a claim in an answer is.
    private mutating func wantsMore(of slot: Int, _ entry: MemberTable.Entry, than their: SummaryEntry?) -> Bool {
        guard let their else { return false }
        if their.incarnation == entry.record.incarnation, their.isGone, entry.state == .alive, slot != 0,
            urgent.count < MembershipLimits.maxUrgentProbes, !urgent.contains(slot)
        {
            urgent.append(slot)
        }
        return their.incarnation > entry.record.incarnation
    }

    /// The items about a member that the other node lacks. `their` is the other node's entry for the member.
    private func lacking(_ slot: Int, _ entry: MemberTable.Entry, _ their: SummaryEntry?) -> [GossipItem] {
        guard let their else { return entry.isLive ? everything(of: slot, entry) : [] }
        if their.incarnation > entry.record.incarnation { return [] }
        if their.incarnation < entry.record.incarnation { return everything(of: slot, entry) }
        return entry.isLive || their.isGone ? [] : accusation(of: slot).map { [$0] } ?? []
    }

    private func everything(of slot: Int, _ entry: MemberTable.Entry) -> [GossipItem] {
        switch entry.state {
        case .alive, .suspect, .left: [.record(entry.record)]
        case .dead: [.record(entry.record)] + (accusation(of: slot).map { [$0] } ?? [])
        }
    }

    /// Step 4 at the asking node, after the frame's items were merged: sends the requested records, and continues if
    /// there is more.
    mutating func handleSyncReply(
        _ wants: [UInt64], isPartial: Bool, learned: Int, from: NodeName, now: Duration
    ) {
        if !wants.isEmpty {
            let wanted = Set(wants.prefix(MembershipLimits.maxWants))
            var budget = allowance(now)
            var items: [GossipItem] = []
            var isTruncated = false
            for slot in table.slots.indices {
                guard let entry = table[slot], wanted.contains(entry.record.nameHash) else { continue }
                if !add(everything(of: slot, entry), to: &items, &budget) { isTruncated = true }
            }
            spend(items)
            // The other node must continue if this exchange covered only a part of the differences.
            if !items.isEmpty {
                answer(.syncReply(wants: [], isPartial: isTruncated || !syncCoveredAll), items: items, to: from)
            }
        }
        // The next exchange is with a random member, since other members know the missing records too. A node that
        // learned nothing waits for its regular time. Otherwise two tables that cannot become equal would be compared
        // without end.
        if learned > 0, isPartial || !syncCoveredAll {
            nextSync = min(nextSync, now + configuration.syncPause)
        }
    }

    // MARK: - Allowance

    /// Bytes of items that may be sent now: one frame, or what is left of this second's allowance.
    private mutating func allowance(_ now: Duration) -> Int {
        let rate = Double(configuration.syncBytesPerSecond)
        let elapsed = Double((now - syncAllowanceAt).microseconds) / 1e6
        syncAllowance = min(rate, syncAllowance + rate * max(0, elapsed))
        syncAllowanceAt = now
        return min(MembershipLimits.maxItemBytesPerFrame, Int(max(0, syncAllowance)))
    }

    private mutating func spend(_ items: [GossipItem]) {
        syncAllowance -= Double(items.reduce(0) { $0 + $1.byteBound })
    }

    /// Adds all items of `news`, or none; false when there is no room for them.
    private func add(_ news: [GossipItem], to items: inout [GossipItem], _ budget: inout Int) -> Bool {
        let size = news.reduce(0) { $0 + $1.byteBound }
        guard size <= budget, items.count + news.count <= MembershipLimits.maxItemsPerFrame else { return false }
        budget -= size
        items += news
        return true
    }
}
