import ChunkCore

extension Membership {
    // MARK: - Frames

    mutating func receive(_ frame: GossipFrame, from: NodeName, now: Duration) {
        guard from != own.name else { return receiveUnderOwnName(frame) }
        if frame.items.count > MembershipLimits.maxItemsPerFrame
            || frame.messages.count > MembershipLimits.maxMessagesPerFrame
        {
            statistics.refusedMessages += 1
        }
        let messages = frame.messages.prefix(MembershipLimits.maxMessagesPerFrame)
        let isSync = messages.contains {
            switch $0 {
            case .syncReply, .syncBuckets: true
            default: false
            }
        }
        var learned = 0
        for item in frame.items.prefix(MembershipLimits.maxItemsPerFrame)
        where merge(item, from: from, isSync: isSync, now: now) {
            learned += 1
        }
        if !wantedNow.isEmpty {
            answer(.syncReply(wants: wantedNow, isPartial: false), to: from)
            wantedNow.removeAll(keepingCapacity: true)
        }
        if let slot = table.find(from) {
            noteContact(slot, now: now)
            // A member that we consider suspect or dead is told so at once (`flush` adds the accusation).
            if accusation(of: slot) != nil { send(to: slot) }
        }
        let isProbe = messages.contains { if case .ping = $0 { true } else { false } }
        for message in messages {
            if case .syncDigest(let root) = message, isProbe {
                handleProbeDigest(root, from: from, now: now)
            } else {
                handle(message, from: from, learned: learned, now: now)
            }
        }
    }

    private mutating func handle(_ message: GossipMessage, from: NodeName, learned: Int, now: Duration) {
        switch message {
        case .ping(let number): answer(.ack(sequence: number), to: from)
        case .pingRequest(let number, let target): handlePingRequest(number, target: target, from: from, now: now)
        case .ack(let number): handleAck(number, from: from, now: now)
        case .nack(let number): handleNack(number, from: from)
        case .syncDigest(let root): handleSyncDigest(root, from: from)
        case .syncBuckets(let digests): handleSyncBuckets(digests, from: from)
        case .syncSummary(let buckets, let entries): handleSyncSummary(buckets, entries, from: from, now: now)
        case .syncReply(let wants, let isPartial):
            handleSyncReply(wants, isPartial: isPartial, learned: learned, from: from, now: now)
        }
    }

    /// Takes one piece of news; true when it was new.
    private mutating func merge(_ item: GossipItem, from: NodeName, isSync: Bool, now: Duration) -> Bool {
        switch item {
        case .record(let record): return merge(record, from: from, isSync: isSync, now: now)
        case .suspect(let name, let incarnation, let accuser):
            return accused(name, incarnation, by: accuser, from: from, saidDead: false, isSync: isSync, now: now)
        case .dead(let name, let incarnation, let accuser):
            return accused(name, incarnation, by: accuser, from: from, saidDead: true, isSync: isSync, now: now)
        case .announcement(let nameHash, let incarnation):
            want(nameHash, incarnation, from: from, now: now)
            return false
        case .content: return false
        }
    }

    /// Requests a record that is newer than the known one, but not from every member that announces it at the same
    /// time.
    private mutating func want(_ nameHash: UInt64, _ incarnation: UInt64, from: NodeName, now: Duration) {
        if let slot = table.find(hash: nameHash), let known = table[slot], known.record.incarnation >= incarnation {
            return
        }
        if let asked = wanted[nameHash], now - asked < configuration.gossipInterval { return }
        guard wantedNow.count < MembershipLimits.maxWants else { return }
        if wanted.count >= MembershipLimits.maxWanted {
            wanted = wanted.filter { now - $0.value < configuration.gossipInterval }
            guard wanted.count < MembershipLimits.maxWanted else { return }
        }
        wanted[nameHash] = now
        wantedNow.append(nameHash)
    }

    // MARK: - Members

    private mutating func merge(_ record: NodeRecord, from: NodeName, isSync: Bool, now: Duration) -> Bool {
        guard record.name != own.name else {
            mergeOwn(record, now: now)
            return false
        }
        guard let slot = table.find(record.name), let known = table[slot] else {
            return insert(record, isSync: isSync, now: now)
        }
        guard record.incarnation > known.record.incarnation else {
            // The owner does not know its own newer record, which is from an earlier process.
            if record.incarnation < known.record.incarnation, from == record.name {
                send(items: [.record(known.record)], to: slot)
            }
            return false
        }
        suspicions[slot] = nil
        table.set(slot, record.hasLeft ? .left : .alive, record: record, now: now)
        if record.hasLeft { partners.removeAll { $0 == slot } }
        broadcast(slot, isOldNews: isSync, now: now)
        emitChange(slot)
        return true
    }

    private mutating func insert(_ record: NodeRecord, isSync: Bool, now: Duration) -> Bool {
        guard !record.hasLeft else { return false }
        if table.count >= configuration.maxMembers { makeRoom() }
        guard let slot = table.insert(record, limit: configuration.maxMembers, now: now) else {
            statistics.refusedFull += 1
            return false
        }
        broadcast(slot, isOldNews: isSync, now: now)
        emitChange(slot)
        return true
    }

    /// Handles an accusation. An accusation against an unknown incarnation is ignored, so that no member can be
    /// declared dead in advance.
    private mutating func accused(
        _ name: NodeName, _ incarnation: UInt64, by accuser: NodeName, from: NodeName, saidDead: Bool, isSync: Bool,
        now: Duration
    ) -> Bool {
        if name == own.name {
            if incarnation == own.incarnation, !hasLeft, leaveDeadline == nil {
                // Another member could not reach us in time.
                changeHealth(by: 1)
                refute(exceeding: incarnation, now: now)
            }
            return false
        }
        guard accuser != name, let slot = table.find(name), let known = table[slot] else { return false }
        guard known.record.incarnation == incarnation else {
            // The accusation is refuted already, but the sender has not heard of it.
            if known.record.incarnation > incarnation, known.state == .alive, !isSync, let teller = table.find(from) {
                send(items: [.record(known.record)], to: teller)
            }
            return false
        }
        // After a partition, each side considers the other side's members dead. So such claims in anti-entropy are not
        // believed but checked. A probe tells the accused member, which refutes the claim, or shows that it is really
        // dead.
        if isSync, saidDead, known.state == .alive {
            if urgent.count < MembershipLimits.maxUrgentProbes, !urgent.contains(slot) { urgent.append(slot) }
            return false
        }
        let before = known.state
        accuse(slot, incarnation: incarnation, by: accuser, saidDead: saidDead, now: now)
        return table[slot]?.state != before
    }
}
