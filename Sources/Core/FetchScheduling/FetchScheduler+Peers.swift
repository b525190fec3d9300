import ChunkCore

/// Peers: their time, the next peer, a second source beside the first, and peers that sent wrong bytes.
extension FetchScheduler {
    // MARK: - The peers' time

    /// Starts the peers' part of the time for this chunk.
    mutating func startPeersTime(_ key: ChunkKey, _ now: Duration) {
        guard let state = states[key] else { return }
        let isDemand = state.rank == .demand
        states[key]?.peerTries = 0
        states[key]?.peersUntil = now + (isDemand ? limits.peerTime : limits.deadline)
        if isDemand { arm(.peersOver, key, at: now + limits.peerTime) }
    }

    /// Restarts the peers' time when a peer is asked, the first few times. Time spent waiting for a limit of our own
    /// does not count as theirs.
    mutating func startTimeout(_ key: ChunkKey, _ now: Duration) {
        guard rates.isLimited, let state = states[key], state.rank != .demand, state.peerTries < limits.peerTries / 2
        else { return }
        states[key]?.peersUntil = now + limits.deadline
    }

    func peersMayBeAsked(for key: ChunkKey, _ now: Duration) -> Bool {
        guard let state = states[key] else { return false }
        return now < state.peersUntil && (state.rank != .demand || state.peerTries < limits.peerTries)
    }

    /// The longest time that this source may take to fetch the chunk itself.
    func wait(for source: FetchSource, _ state: State, _ now: Duration) -> Duration {
        guard case .peer(_, fetch: true) = source else { return .zero }
        return max(.zero, min(state.peerWait, state.peersUntil - now))
    }

    /// Ends the peers' time for a reader's chunk: the registry is asked too.
    mutating func endPeersTime(_ key: ChunkKey, _ now: Duration) {
        guard let state = states[key], state.rank == .demand, now >= state.peersUntil else { return }
        switch state.phase {
        case .fetching(let id):
            guard ranges[id]?.source.peer != nil else { return }
            let registry = placed([.registry], for: key).first ?? .registry
            if state.hedge == nil, heldUntil(.demand, SourceLane(registry), now) == nil {
                return startSecond(key, state, registry, now)
            }
            if state.hedge?.source.origin == nil {
                // Either two peers are being asked, and one of them will end soon. Or a limit of our own holds the
                // chunk up, and will open.
                arm(.peersOver, key, at: now + .seconds(1))
            }
        case .queued:
            guard state.sources.first?.peer != nil else { return }
            if rates.hasTotal, hasRoom(for: .demand, .peer) {
                // A limit of our own holds the chunk up. It would do so at the registry as well.
                states[key]?.peersUntil = now + .seconds(1)
                arm(.peersOver, key, at: now + .seconds(1))
                return
            }
            states[key]?.sources.removeAll { $0.peer != nil }
            enqueue(key, atFront: true)
        case .pausing: locateAgain(key)
        case .locating, .waiting, .following, .copying, .evicting: break
        }
    }

    // MARK: - The next peer

    /// Asks for the sources of the chunk again, because something new is known.
    mutating func locateAgain(_ key: ChunkKey) {
        states[key]?.phase = .locating
        states[key]?.sources = []
        out.append(.locate(key))
    }

    /// Asks for the sources of the chunk again after a delay, because peers that could give it are busy.
    mutating func pause(_ key: ChunkKey, _ delay: Duration, _ now: Duration) {
        states[key]?.phase = .pausing
        arm(.relocate, key, at: now + max(delay, .milliseconds(1)))
    }

    /// Ends the turn of the present source, a peer that did not give the chunk. The second source goes on alone, or
    /// another one is asked.
    mutating func leavePeer(_ key: ChunkKey, isFailure: Bool) {
        if isFailure { states[key]?.peerTries += 1 }
        if !goOnWithSecond(key) { locateAgain(key) }
    }

    mutating func noteDeltaFailed(_ key: ChunkKey, _ range: UInt64) {
        if states[key]?.hedge?.range == range { states[key]?.hedge = nil }
        if states[key]?.phase == .fetching(range: range) { leavePeer(key, isFailure: false) }
    }

    /// Looks for further peers, after a peer has failed and a registry was asked beside it. They are asked too if the
    /// registry says nothing.
    mutating func lookBeyondRegistry(_ key: ChunkKey, _ now: Duration) {
        guard let state = states[key], case .fetching(let id) = state.phase, ranges[id]?.source.origin != nil,
            peersMayBeAsked(for: key, now)
        else { return }
        noteNews(of: key, id, now)
    }

    /// Lets the second source go on alone, since the first has ended or makes way. False when there is no second one. A
    /// repository that has not refused the chunk may be asked again.
    mutating func goOnWithSecond(_ key: ChunkKey) -> Bool {
        guard let state = states[key], let hedge = state.hedge else { return false }
        let first = state.sources.first.flatMap { first -> FetchSource? in
            first.origin.map { !state.refused.contains($0) } == true ? first : nil
        }
        states[key]?.hedge = nil
        states[key]?.sources = [hedge.source] + state.sources.dropFirst().filter { $0 != hedge.source }
        if let first, first != hedge.source { states[key]?.sources.append(first) }
        states[key]?.phase = .fetching(range: hedge.range)
        return true
    }

    // MARK: - A second source beside the first

    /// Sets the time after which the next source is asked too for a reader's chunk that is on its way from a peer.
    mutating func armHedge(_ key: ChunkKey, _ now: Duration) {
        guard let state = states[key], state.rank == .demand, state.hedge == nil, let after = state.hedgeAfter,
            case .fetching(let id) = state.phase, let range = ranges[id], range.source.peer != nil,
            let layout = layouts[key.blob]
        else { return }
        let earned = layout.index[key.chunk].size * limits.hedgePercent / 100
        hedgeTokens = min(limits.peerRangeBytes, hedgeTokens + earned)
        arm(.hedge(range: id), key, at: now + after)
    }

    /// Asks a second source, because the first has taken longer than nearly all of its requests do.
    mutating func hedge(_ key: ChunkKey, _ range: UInt64, _ now: Duration) {
        guard let state = states[key], state.rank == .demand, state.phase == .fetching(range: range),
            // If the range has ended, the gate has the bytes already.
            ranges[range] != nil, let second = state.sources.dropFirst().first(where: { SourceLane($0) != .local }),
            let cost: Int = hedgeCost(of: key, at: second), hedgeTokens >= cost,
            hasRoom(for: .demand, SourceLane(second)), heldUntil(.demand, SourceLane(second), now) == nil
        else { return }
        hedgeTokens -= cost
        startSecond(key, state, second, now)
    }

    /// The raw bytes that a source reads for one chunk. Nil for a stream, which would be downloaded whole.
    private func hedgeCost(of key: ChunkKey, at source: FetchSource) -> Int? {
        guard let layout: BlobLayout = layout(of: key.blob, at: source) else { return nil }
        let chunk: Swift.Range<Int> = key.chunk..<key.chunk + 1
        if source.peer != nil { return layout.rawRange(of: chunk).count }
        return layout.isStream ? nil : layout.rawRange(of: layout.comingAlong(with: chunk)).count
    }

    /// Sets the time after which a peer that comes after the registry is asked too for a reader's chunk. That is before the
    /// next repository has its turn.
    mutating func armLastResort(_ key: ChunkKey, _ now: Duration) {
        guard let state = states[key], state.rank == .demand, case .fetching(let id) = state.phase,
            ranges[id]?.source.origin != nil, state.sources.contains(where: { $0.peer != nil })
        else { return }
        arm(.lastResort(range: id), key, at: now + limits.registryTurn / 2)
    }

    /// Asks such a peer, because the registry is slow or silent, or has told this node to wait.
    mutating func askLastResort(_ key: ChunkKey, beside range: UInt64, _ now: Duration) {
        guard let state = states[key], state.phase == .fetching(range: range), ranges[range] != nil,
            let peer = state.sources.first(where: { $0.peer != nil })
        else { return }
        guard state.hedge == nil, hasRoom(for: .demand, .peer), heldUntil(.demand, .peer, now) == nil else {
            return armLastResort(key, now)
        }
        startSecond(key, state, peer, now)
    }

    mutating func startSecond(_ key: ChunkKey, _ state: State, _ source: FetchSource, _ now: Duration) {
        guard state.hedge == nil, let layout = layout(of: key.blob, at: source) else { return }
        if let origin = source.origin, let quarantine = quarantines[key.blob]?[origin],
            !quarantine.allows(key.chunk, .demand, now: now)
        {
            return
        }
        let isStream = source.peer == nil && layout.isStream
        // A second stream would come to the chunk later than the first.
        if isStream, range(bringing: key, from: source) != nil { return armRegistryTurn(key, now) }
        let chunks = isStream ? 0..<layout.index.count : key.chunk..<key.chunk + 1
        let id = emitRange(key, state, source, chunks, layout, now)
        states[key]?.hedge = Hedge(range: id, source: source)
        states[key]?.lastSecond = now
        if source.origin != nil { armRegistryTurn(key, now) }
    }

    /// Ends the other requests that were only for this chunk, because it came from `source`.
    mutating func endOthers(_ key: ChunkKey, _ state: State, cameFrom source: FetchSource?) {
        guard let hedge = state.hedge else { return }
        if source != hedge.source {
            if !isStream(hedge.range, beatenBy: source) { cancel(hedge.range) }
        } else if case .fetching(let id) = state.phase {
            states[key]?.phase = .locating
            if !isStream(id, beatenBy: source) { cancelIfUnwanted(id) }
        }
    }

    /// Whether a range reads a stream, one of whose chunks has come from a peer. The next chunk that peers do not deliver
    /// in time would begin that stream again, so it continues.
    private func isStream(_ id: UInt64, beatenBy winner: FetchSource?) -> Bool {
        guard winner?.peer != nil, let range: Range = ranges[id], range.source.peer == nil else { return false }
        return layout(of: range.blob, at: range.source)?.isStream == true
    }

    // MARK: - Wrong bytes

    /// Takes every chunk of every blob away from a peer that sent wrong bytes.
    mutating func distrust(_ peer: NodeName, _ key: ChunkKey, _ source: FetchSource) {
        out.append(.quarantined(key, source))
        out.append(.complain(peer, key))
        for id in ranges.keys.sorted() where ranges[id]?.source.peer == peer { cancel(id) }
        for other in states.keys.sorted() {
            guard let state = states[other], state.sources.contains(where: { $0.peer == peer }) else { continue }
            let isCurrent = state.sources.first?.peer == peer
            if isCurrent, case .fetching = state.phase { continue }
            states[other]?.sources.removeAll { $0.peer == peer }
            if isCurrent, state.phase == .queued { locateAgain(other) }
        }
        noteWrong(key, from: peer)
    }

    /// Takes the chunk with the wrong bytes away from the peer, if it still waits for that peer.
    private mutating func noteWrong(_ key: ChunkKey, from peer: NodeName) {
        guard let state = states[key], case .fetching = state.phase else { return }
        if state.hedge?.source.peer == peer {
            states[key]?.hedge = nil
        } else if state.sources.first?.peer == peer {
            leavePeer(key, isFailure: true)
        }
    }
}
