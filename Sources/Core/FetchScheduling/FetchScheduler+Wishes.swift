import ChunkCore
import DequeModule

/// Wishes: the chunks that are wanted, their ranks, and their sources.
extension FetchScheduler {
    mutating func noteMiss(_ key: ChunkKey, _ now: Duration) {
        if let state = states[key] {
            promote(key, state, to: .demand, now)
            return
        }
        guard let layout = layouts[key.blob], layout.index.count > key.chunk else {
            out.append(.fail(key, .inputOutput, .unknownBlob))
            return
        }
        guard counts[0] < limits.demandChunks else {
            out.append(.fail(key, .inputOutput, .overload))
            return
        }
        add(key, .demand, repair: false, layout, now)
    }

    mutating func noteWanted(_ key: ChunkKey, _ rank: FetchRank, repair: Bool, _ now: Duration) {
        if let state = states[key] {
            states[key]?.repair = state.repair || repair
            promote(key, state, to: rank, now)
            return
        }
        let hasRoom: Bool = (rank == .relayed ? pendingRelayed : pendingSpeculative) < limits.otherChunks
        guard let layout = layouts[key.blob], layout.index.count > key.chunk, hasRoom else {
            out.append(.finished(key, rank, resident: false, source: nil))
            return
        }
        add(key, rank, repair: repair, layout, now)
    }

    private mutating func add(
        _ key: ChunkKey, _ rank: FetchRank, repair: Bool, _ layout: BlobLayout, _ now: Duration
    ) {
        nextSerial += 1
        states[key] = State(rank: rank, repair: repair, serial: nextSerial)
        counts[rank.rawValue] += 1
        if rank == .demand { startDeadline(key, now) }
        if !repair, follow(key, now) { return }
        board(key, layout.index[key.chunk].digest)
        out.append(.locate(key))
    }

    /// Gives a chunk a higher rank, for example because a reader has joined.
    mutating func promote(_ key: ChunkKey, _ state: State, to rank: FetchRank, _ now: Duration) {
        guard rank < state.rank else { return }
        counts[state.rank.rawValue] -= 1
        counts[rank.rawValue] += 1
        states[key]?.rank = rank
        if rank == .demand {
            states[key]?.attempts = 0
            states[key]?.rounds = 0
            states[key]?.refusals = 0
            startDeadline(key, now)
            if state.knowsPeers { startPeersTime(key, now) }
        }
        if leaveIfOutrun(key) { return }
        switch state.phase {
        // The chunk goes to the queue of its new rank. A reader does not wait for the end of a prefetch's back-off.
        case .queued, .waiting: enqueue(key, atFront: false)
        case .following:
            guard let leader = flight(of: key)?.leader, let leading = states[leader] else { return }
            if rank == .demand, !isNear(key, leader) { return lead(key, now) }
            armLead(key, now)
            promote(leader, leading, to: rank, now)
        case .fetching(let range): if rank == .demand { join(key, range, now) }
        case .pausing: locateAgain(key)
        case .locating, .copying, .evicting: break
        }
    }

    /// A reader came for a chunk that is on its way. It waits for that range, unless many bytes come before the chunk.
    /// Then it gets a range of its own, and the one that brings the chunk first finishes it.
    private mutating func join(_ key: ChunkKey, _ id: UInt64, _ now: Duration) {
        ranges[id]?.isJoined = true
        armHedge(key, now)
        armRegistryTurn(key, now)
        armLastResort(key, now)
        guard let range = ranges[id], range.rank != .demand, let layout = layout(of: key.blob, at: range.source) else {
            return
        }
        let front = range.chunks.first {
            states[ChunkKey(key.blob, $0)]?.phase == .fetching(range: id)
        }
        guard let front, layout.storedRange(of: front..<key.chunk).count > limits.joinBytes else {
            out.append(.hasten(range: id))
            return
        }
        enqueue(key, atFront: false)
    }

    private mutating func startDeadline(_ key: ChunkKey, _ now: Duration) {
        arm(.deadline, key, at: now + limits.readerDeadline)
        arm(.slow, key, at: now + limits.slowAfter)
    }

    mutating func noteLocated(_ located: LocatedChunk, _ now: Duration) {
        let key = located.key
        guard let state = states[key], state.phase == .locating else { return }
        if !state.knowsPeers, located.again != nil || located.sources.contains(where: { $0.peer != nil }) {
            states[key]?.knowsPeers = true
            startPeersTime(key, now)
        }
        let mayAskPeers = peersMayBeAsked(for: key, now)
        states[key]?.downloaders = located.downloaders
        if let name: NodeName = located.sources.first?.peer, gauges[name]?.slowdown ?? 1 != located.slowdown {
            gauges[name] = PeerGauge(slowdown: located.slowdown)
        }
        let offered: [FetchSource] = mayAskPeers ? located.sources : located.sources.filter { $0.peer == nil }
        let sources = outrunLast(placed(offered, for: key), for: key)
        states[key]?.sources = sources
        states[key]?.turns = 0
        states[key]?.hedgeAfter = located.hedgeAfter
        states[key]?.peerWait = located.wait
        states[key]?.expectsPeer = located.expectsPeer || limits.expectsSuccessor
        if mayAskPeers, let again = located.again { return pause(key, again, now) }
        if mayAskPeers, state.rank != .demand, state.peerTries >= limits.peerTries, sources.first?.peer != nil {
            // No reader is blocked, so the registry is not asked: other nodes in the same position would ask it as
            // well, and it is slower.
            states[key]?.peerTries = limits.peerTries / 2
            return pause(key, limits.firstBackoff, now)
        }
        guard !sources.isEmpty else { return give(up: key, .noSource) }
        enqueue(key, atFront: false)
    }

    /// Looks up the sources of chunks that are queued for a registry again, because other nodes use the blob. A wide
    /// window may have been planned before they were known. The pauses double, as the nodes of one start get to know
    /// each other. A trace is left alone, since it would lose its order.
    mutating func relocateQueued(of blob: BlobID, _ now: Duration) {
        guard let (time, pause) = routes[blob]?.relocation, now >= time else { return }
        routes[blob]?.relocation = (now + pause, min(pause * 2, .seconds(10)))
        let keys: [ChunkKey] = states.compactMap { key, state in
            let isUntried: Bool = state.phase == .queued && state.attempts == 0 && state.refused.isEmpty
            let isAhead: Bool = state.rank == .readAhead || state.rank == .background && !state.repair
            return key.blob == blob && isUntried && isAhead && state.sources.first?.origin != nil ? key : nil
        }
        for key in keys.sorted() { locateAgain(key) }
    }

    // MARK: - Helpers

    /// Puts a chunk into the queue of its rank.
    mutating func enqueue(_ key: ChunkKey, atFront: Bool) {
        guard let state = states[key] else { return }
        states[key]?.phase = .queued
        let (rank, lane) = (state.rank.rawValue, SourceLane(state.sources.first))
        queues[rank][lane, default: []].insert((key, state.serial), at: atFront ? 0 : queues[rank][lane]?.count ?? 0)
    }
}
