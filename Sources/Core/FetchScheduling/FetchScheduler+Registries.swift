import ChunkCore

/// The repositories of a blob, which are asked one after the other until one gives the chunk.
extension FetchScheduler {
    /// The sources with the blob's repositories in place of `.registry`. Those that refused the chunk are left out
    /// unless all did.
    func placed(_ sources: [FetchSource], for key: ChunkKey) -> [FetchSource] {
        guard let at = sources.firstIndex(of: .registry) else { return sources }
        let left: [Origin] = origins.ordered(key.blob, without: states[key]?.refused ?? [])
        guard let first: Origin = left.first ?? origins.ordered(key.blob).first else { return sources }
        return sources[..<at] + (left.isEmpty ? [first] : left).map { .registry($0) } + sources[(at + 1)...]
    }

    /// A repository did not give the chunk. The next one is asked at once. When all have failed there is a pause, or
    /// the chunk fails.
    mutating func retry(_ key: ChunkKey, _ source: FetchSource, _ failure: FetchFailure, _ now: Duration) {
        guard var state = states[key] else { return }
        leadNext(after: key, now)
        var others = state.sources.filter { $0.origin != nil && $0 != source }
        let lastResorts = state.sources.filter { $0.origin == nil }
        let isRefused = failure.isRefusal
        if isRefused, let origin = source.origin { state.refused.append(origin) } else { state.turns += 1 }
        state.denied.removeAll { $0 == source.origin }
        if failure == .denied, let origin = source.origin { state.denied.append(origin) }
        // Repositories beyond the first few, and those that became known meanwhile, take the place of the refusing ones.
        if isRefused, others.isEmpty {
            others = origins.ordered(key.blob, without: state.refused).map { .registry($0) }
        }
        state.sources = others + (isRefused && !others.isEmpty ? [] : [source])
        if !others.isEmpty, isRefused || state.turns <= others.count {
            state.sources += lastResorts
            states[key] = state
            return enqueue(key, atFront: false)
        }
        state.turns = 0
        state.rounds += 1
        state.refusals = isRefused ? state.refusals + 1 : 0
        states[key] = state
        if !state.denied.isEmpty, !state.expectsPeer,
            origins.ordered(key.blob, without: state.refused + state.denied).isEmpty
        {
            losses.noteDenied(key, now: now)
        }
        // After a refusal the node waits for a peer that has the chunk. Peers that only might have it get a few rounds.
        let mayBeAtPeers: Bool = state.expectsPeer || state.knowsPeers && state.refusals <= limits.attempts
        guard state.rank == .demand || state.rounds < limits.attempts, !isRefused || mayBeAtPeers else {
            return give(up: key, isRefused ? .refused : .attempts)
        }
        // Peers that have never given anything get their turn after every other round of the registries.
        if state.rounds % 2 == 1, lastResorts.first?.peer != nil, peersMayBeAsked(for: key, now) {
            states[key]?.sources = lastResorts + state.sources
            return enqueue(key, atFront: false)
        }
        states[key]?.sources += lastResorts
        pauseBeforeRetry(key, failure, now)
    }

    // MARK: - A repository that takes long

    /// Sets the time after which the next repository is asked too for a reader's chunk that is on its way from a
    /// registry.
    mutating func armRegistryTurn(_ key: ChunkKey, _ now: Duration) {
        guard let state = states[key], state.rank == .demand, origins.count(of: key.blob) > 1 else { return }
        arm(.registryTurn, key, at: now + limits.registryTurn)
    }

    /// Ends the turn of a repository. At most two are asked at once: the one that was asked first makes way.
    mutating func endRegistryTurn(_ key: ChunkKey, _ now: Duration) {
        guard let state = states[key], state.rank == .demand, case .fetching(let id) = state.phase,
            let newest = ranges[state.hedge?.range ?? id]
        else { return }
        let running = [ranges[id]?.source, state.hedge?.source]
        let others = placed([.registry], for: key).filter { !running.contains($0) && !state.silent.contains($0) }
        let next = others.first { !state.asked.contains($0) } ?? others.first
        guard next != nil || state.hasNews else { return }
        var end = newest.source.origin == nil ? now : max(newest.begun, newest.advanced) + limits.registryTurn
        // A repository that failed is asked again, once per turn.
        if let next, state.asked.contains(next) { end = max(end, state.lastSecond + limits.registryTurn) }
        if now < end { return arm(.registryTurn, key, at: end) }
        states[key]?.hasNews = false
        // Peers may have the chunk by now. Bytes that the registry still sends count as well.
        guard let next else { return locateAgain(key) }
        if let origin = newest.source.origin {
            origins.noteFailed(origin, now)
            states[key]?.silent.append(newest.source)
        }
        guard hasRoom(for: .demand, SourceLane(next)), heldUntil(.demand, SourceLane(next), now) == nil else {
            return arm(.registryTurn, key, at: now + limits.slowAfter)
        }
        if goOnWithSecond(key) { cancelIfUnwanted(id) }
        guard let state = states[key] else { return }
        startSecond(key, state, next, now)
    }

    /// Looks up the sources of the blob's chunks again, because a source was found that was not known before.
    mutating func noteNewSources(of blob: BlobID, _ now: Duration) {
        for key in states.keys.filter({ $0.blob == blob }).sorted() {
            guard let state = states[key] else { continue }
            switch state.phase {
            case .waiting, .pausing: locateAgain(key)
            case .fetching(let id): noteNews(of: key, id, now)
            case .locating, .queued, .following, .copying, .evicting: break
            }
        }
    }

    /// Notes that a reader's chunk may have other sources than the present one. They are looked up if it takes long.
    mutating func noteNews(of key: ChunkKey, _ id: UInt64, _ now: Duration) {
        guard let state = states[key], state.rank == .demand, let range = ranges[id] else { return }
        states[key]?.hasNews = true
        arm(.registryTurn, key, at: max(now, range.begun + limits.registryTurn))
    }

    // MARK: - Slots

    /// Ends a range early. Its slot is free at once.
    mutating func cancel(_ id: UInt64) {
        guard ranges[id]?.isCancelled == false else { return }
        ranges[id]?.isCancelled = true
        out.append(.cancel(range: id))
    }

    /// Ends a range early if none of its chunks is wanted from it any more.
    mutating func cancelIfUnwanted(_ id: UInt64) {
        guard let range = ranges[id] else { return }
        let isWanted = range.chunks.contains { states[ChunkKey(range.blob, $0)]?.phase == .fetching(range: id) }
        if !isWanted { cancel(id) }
    }

    /// Ends a range whose readers have all been told that their time is over, so that a new one may start in this lane.
    /// False when there is none.
    mutating func makeSlot(in lane: SourceLane) -> Bool {
        let isLaneFull = freeSlots(for: .demand, lane, estimate(of: lane)).lane <= 0
        for id in ranges.keys.sorted() {
            guard let range = ranges[id], range.isLate, !range.isCancelled, range.rank == .demand,
                isLaneFull ? range.lane == lane : range.lane.sharesServer(with: lane),
                !range.chunks.contains(where: { isAwaited(ChunkKey(range.blob, $0), id) })
            else { continue }
            cancel(id)
            return true
        }
        return false
    }

    /// Whether a reader waits for a chunk that comes with this range.
    func isAwaited(_ key: ChunkKey, _ id: UInt64) -> Bool {
        guard let state = states[key], state.rank == .demand else { return false }
        return state.phase == .fetching(range: id) || state.hedge?.range == id
    }
}
