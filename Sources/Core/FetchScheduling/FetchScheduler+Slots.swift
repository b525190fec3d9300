import ChunkCore

/// The number of ranges that may be in flight.
extension FetchScheduler {
    /// Whether one more range may start in this lane for this rank.
    func hasRoom(for rank: FetchRank, _ lane: SourceLane) -> Bool {
        let free: (lane: Int, server: Int) = freeSlots(for: rank, lane, estimate(of: lane))
        return free.lane > 0 && free.server > 0
    }

    /// The number of ranges of this rank that may still start at a source. `link` is `estimate(of:for:)`.
    func freeSlots(for rank: FetchRank, at source: FetchSource, _ link: LinkEstimate) -> Int {
        let free: (lane: Int, server: Int) = freeSlots(for: rank, SourceLane(source), link)
        let slots: Int = min(free.lane, free.server, freeSlots(for: rank, atPeer: source))
        guard slots > 0, urgentDemand > 0, !link.isFar else { return slots }
        // Blocked readers use this link. They need most chunks of a trace as well, so it goes on without crowding them
        // out. Background work would only hold slots while it is paused.
        switch rank {
        case .replay: return min(slots, max(1, link.requests / 2) - openRanges { $0.rank == .replay })
        case .background: return 0
        case .demand, .relayed, .readAhead: return slots
        }
    }

    /// The number of ranges of this rank that may still start in this lane, and at the server behind it.
    func freeSlots(for rank: FetchRank, _ lane: SourceLane, _ link: LinkEstimate) -> (lane: Int, server: Int) {
        // Read-ahead, replay and background share their limit.
        let group: FetchRank = min(rank, .readAhead)
        let base: Int =
            lane == .peer ? limits.peerRanges : group == .readAhead ? limits.speculativeRanges : limits.demandRanges
        var open: (lane: Int, server: Int, allRanks: Int) = (0, 0, 0)
        var left: (ranges: Int, bytes: Int) = (limits.maxRanges, limits.bytesInFlight)
        for range in ranges.values where !range.isCancelled {
            if (range.rank == .demand) == (rank == .demand) { left = (left.ranges - 1, left.bytes - range.bytes) }
            guard range.lane.sharesServer(with: lane) else { continue }
            open.allRanks += 1
            guard min(range.rank, .readAhead) == group, range.occupiesSlot(for: rank) else { continue }
            open.server += 1
            if range.lane == lane { open.lane += 1 }
        }
        var worth: Int = link.requests > limits.speculativeRanges ? link.requests : 0
        if rank >= .replay, urgentDemand > 0 { worth /= 2 }
        let tolerated: Int = lane.registry.flatMap { meters[.registry($0)]?.tolerated(now: clock) } ?? .max
        let growth: Int = left.bytes > 0 ? min(left.ranges, tolerated - open.allRanks) : 0
        let limit: Int = max(base, min(worth, open.lane + growth))
        // A repository that hangs leaves the other repositories of its registry as many slots as they start with.
        let serverLimit: Int = lane.registry == nil ? limit : limit + base
        return (limit - open.lane, min(serverLimit, group == .readAhead ? tolerated : .max) - open.server)
    }

    /// The number of ranges of this rank that one peer may still get; `Int.max` for readers and for other sources.
    func freeSlots(for rank: FetchRank, atPeer source: FetchSource) -> Int {
        guard rank != .demand, case .peer(let name, let isParent) = source else { return .max }
        let free: Int = limits.maxPeerRanges - openRanges { $0.rank != .demand && $0.source.peer == name }
        // Requests to a parent mostly wait for its own download, so its rate says little.
        guard !isParent, rank != .relayed else { return free }
        let limit: Int = max(limits.supplierRanges, estimate(of: MeteredLink.peer(name)).requests)
        return min(free, limit - openRanges { $0.rank > .relayed && $0.source == source && $0.occupiesSlot(for: rank) })
    }

    /// Whether a range of this rank may start without a free slot, because of `FetchLimits.traceRanges`.
    func hasExtraSlot(for rank: FetchRank, at source: FetchSource) -> Bool {
        // A parent passes on what it downloads, so more requests would only queue there.
        guard rank == .replay, limits.adapts, !source.isParent, let link = MeteredLink.all(of: source).first else {
            return false
        }
        let lane = SourceLane(source)
        let open = ranges.values.filter { !$0.isCancelled && $0.lane.sharesServer(with: lane) }
        let meter = meters[link] ?? LinkMeter()
        let hasRoom =
            if let peer = source.peer {
                open.count { $0.rank != .demand && $0.source.peer == peer } < limits.maxPeerRanges
            } else {
                open.count < min(limits.maxRegistryRanges, meter.tolerated(now: clock))
            }
        let measured = estimate(of: link)
        let time = max(limits.traceTime, measured.distance * 4)
        let bytes = meter.knowsBandwidth ? Int(measured.bandwidth * (time / .seconds(1))) : limits.firstTraceBytes
        let traced = open.filter { $0.rank == .replay }
        return hasRoom && traced.count < limits.traceRanges && traced.reduce(0) { $0 + $1.bytes } < bytes
    }

    private func openRanges(where isCounted: (Range) -> Bool) -> Int {
        ranges.values.count { !$0.isCancelled && isCounted($0) }
    }
}

extension FetchScheduler.Range {
    fileprivate func occupiesSlot(for rank: FetchRank) -> Bool { !isExtra || rank != .readAhead }
}
