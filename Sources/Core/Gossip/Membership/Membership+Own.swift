import ChunkCore

extension Membership {
    // MARK: - This node's record

    /// Answers an accusation with a higher incarnation.
    mutating func refute(exceeding incarnation: UInt64, now: Duration) {
        statistics.refutations += 1
        exceed(incarnation, now: now)
    }

    /// Raises the incarnation of this node's record above `incarnation`, but not more often than the configuration
    /// allows.
    private mutating func exceed(_ incarnation: UInt64, now: Duration) {
        if let pendingRecord, pendingRecord.incarnation > incarnation { return }
        pendingRecord = nil
        mustExceed = max(mustExceed ?? 0, incarnation)
        if now >= recordNotBefore { raiseIncarnation(now) }
    }

    mutating func raiseIncarnation(_ now: Duration) {
        guard let floor = mustExceed else { return }
        mustExceed = nil
        recordNotBefore = now + configuration.recordInterval
        propose(
            NodeRecord(
                name: own.name, boot: own.boot, incarnation: max(floor, own.incarnation) + 1, address: own.address,
                zone: own.zone, version: own.version, commit: own.commit, retainBytes: own.retainBytes,
                hasLeft: own.hasLeft))
    }

    /// Asks for a signature. Nil means that the record would exceed a limit. Then the old record stays.
    private mutating func propose(_ record: NodeRecord?) {
        guard let record else { return }
        pendingRecord = record
        output.directives.append(.sign(record))
    }

    mutating func adopt(_ record: NodeRecord, now: Duration) {
        guard record.name == own.name, record.incarnation > own.incarnation else { return }
        if let pendingRecord, pendingRecord.incarnation <= record.incarnation { self.pendingRecord = nil }
        own = record
        table.set(0, record.hasLeft ? .left : .alive, record: record, now: now)
        broadcast(0, now: now)
        if joinsWhenSigned { nextRejoin = min(nextRejoin, now) }
        joinsWhenSigned = false
        if record.hasLeft { gossip(now, fanout: configuration.partners) }
    }

    /// Handles a record of this node that another member has. If it is newer than our own record, it is from an earlier
    /// process whose clock was ahead, or from another node with our name. In both cases our record must become the
    /// newer one.
    mutating func mergeOwn(_ record: NodeRecord, now: Duration) {
        guard record.incarnation >= own.incarnation, record != own, record != pendingRecord else { return }
        if record.boot != own.boot, record.incarnation > mustExceed ?? 0,
            record.incarnation >= pendingRecord?.incarnation ?? 0
        {
            output.directives.append(.conflict(record))
        }
        exceed(record.incarnation, now: now)
    }

    /// Handles a frame that came with a certificate for this node's name. A seed may lead back to this process by any
    /// of its addresses, so only the record tells another node apart. Nothing of the frame is merged.
    mutating func receiveUnderOwnName(_ frame: GossipFrame) {
        for case .record(let record) in frame.items.prefix(MembershipLimits.maxItemsPerFrame)
        where record.name == own.name && isOfAnotherProcess(record) {
            output.directives.append(.nameConflict(record))
            // The answer tells the other node too. It has no message, so it is not answered in turn.
            if !frame.messages.isEmpty {
                sendOutside(GossipFrame(items: [.record(own)]), to: Destination(name: own.name, address: nil))
            }
            return
        }
    }

    /// Whether a record of this node's name is none that this process has made. The clone of a running virtual machine
    /// has the same boot.
    func isOfAnotherProcess(_ record: NodeRecord) -> Bool {
        record.boot != own.boot || record.incarnation >= own.incarnation && record != own
    }

    mutating func changeOwn(address: String, zone: String, version: String) {
        guard !hasLeft, address != own.address || zone != own.zone || version != own.version else { return }
        let floor = max(own.incarnation, pendingRecord?.incarnation ?? 0, mustExceed ?? 0)
        mustExceed = nil
        propose(
            NodeRecord(
                name: own.name, boot: own.boot, incarnation: floor + 1, address: address, zone: zone,
                version: version, commit: own.commit, retainBytes: own.retainBytes))
    }

    /// Signs the same record with a higher incarnation, so that a node which only knows the new certificate can verify
    /// it.
    mutating func signAnew(now: Duration) {
        guard leaveDeadline == nil else { return }
        joinsWhenSigned = table.liveCount <= 1
        exceed(max(own.incarnation, pendingRecord?.incarnation ?? 0), now: now)
    }

    mutating func leave(now: Duration) {
        guard leaveDeadline == nil else { return }
        leaveDeadline = now + configuration.leaveLinger
        probe = nil
        let floor = max(own.incarnation, pendingRecord?.incarnation ?? 0, mustExceed ?? 0)
        mustExceed = nil
        propose(
            NodeRecord(
                name: own.name, boot: own.boot, incarnation: floor + 1, address: own.address, zone: own.zone,
                version: own.version, commit: own.commit, retainBytes: own.retainBytes, hasLeft: true))
    }
}
