import ChunkCore

extension FetchScheduler {
    // MARK: - Ends of fetches

    mutating func noteRangeEnded(_ id: UInt64, _ delivered: Int, _ failure: FetchFailure?, _ now: Duration) {
        guard let range = ranges.removeValue(forKey: id) else { return }
        // This is an estimate, since chunks differ in length.
        let missing = range.charged * max(0, range.chunks.count - delivered) / range.chunks.count
        rates.giveBack(missing, DownloadRates.Kind(rank: range.rank, isRegistry: range.source.peer == nil))
        if let origin = range.source.origin {
            if delivered > 0 || failure == nil {
                origins.noteWorked(origin, now)
            } else if !range.isCancelled, failure != .absent, failure != .local {
                origins.noteFailed(origin, now)
            }
        }
        if range.isOfArchive, !range.isCancelled {
            for chunk in range.chunks.prefix(delivered) where !range.judged.contains(chunk) {
                inGate[ChunkKey(range.blob, chunk)] = id
            }
        }
        for chunk in range.chunks.dropFirst(delivered) {
            leave(ChunkKey(range.blob, chunk), id, range, delivered, failure ?? .transient(retryAfter: nil), now)
        }
    }

    /// Handles a chunk that its range did not bring.
    private mutating func leave(
        _ key: ChunkKey, _ id: UInt64, _ range: Range, _ delivered: Int, _ failure: FetchFailure, _ now: Duration
    ) {
        guard let state = states[key] else { return }
        if state.hedge?.range == id {
            states[key]?.hedge = nil
            if let origin = range.source.origin {
                if failure.isRefusal { states[key]?.refused.append(origin) }
                // The first source has had its time: the next repository may be asked now.
                arm(.registryTurn, key, at: now)
            }
        }
        // The chunk may have come another way meanwhile, or be on its way in another range.
        guard state.phase == .fetching(range: id) else { return }
        if range.source.peer != nil {
            // The next source depends on what this peer answered. A peer that gave a part of the range has not failed.
            // Nor has a holder that declines to relay: there may be more of them in the tree than a reader has tries.
            leavePeer(key, isFailure: delivered == 0 && !(failure == .absent && range.source.isParent))
            return lookBeyondRegistry(key, now)
        }
        if state.hedge != nil, failure.isRefusal, let origin = range.source.origin {
            states[key]?.refused.append(origin)
        }
        if !goOnWithSecond(key) { retry(key, range.source, failure, now) }
    }

    /// Asks the same sources again after a pause.
    mutating func pauseBeforeRetry(_ key: ChunkKey, _ failure: FetchFailure, _ now: Duration) {
        guard let state = states[key] else { return }
        var retryAfter: Duration?
        if case .transient(let wish) = failure { retryAfter = wish }
        var delay = limits.firstBackoff
        for _ in 1..<max(1, state.rounds) where delay < limits.registryTurn { delay *= 2 }
        delay = min(delay, limits.registryTurn)
        delay += delay * Int(nextRandom() % 256) / 1024
        // A source's own wish counts. A reader asks some times before its deadline, and does not let one source's wish
        // keep it from the others.
        if let retryAfter {
            let isAlone: Bool = !state.expectsPeer && origins.count(of: key.blob) <= 1
            let time: Duration = isAlone ? limits.readerDeadline : limits.deadline
            delay = max(delay, min(retryAfter, state.rank == .demand ? time / 4 : limits.deadline))
        }
        states[key]?.phase = .waiting
        arm(.retry, key, at: now + delay)
    }

    mutating func nextSource(_ key: ChunkKey, _ reason: FailureReason) {
        guard var state = states[key] else { return }
        if !state.sources.isEmpty { state.sources.removeFirst() }
        state.attempts = 0
        state.rounds = 0
        state.turns = 0
        state.bypassCaches = false
        states[key] = state
        guard state.sources.isEmpty else { return enqueue(key, atFront: false) }
        guard state.rank == .demand, state.expectsPeer else { return give(up: key, reason) }
        states[key]?.refusals += 1
        states[key]?.rounds = state.refusals + 1
        pauseBeforeRetry(key, .permanent, clock)
    }

    /// xorshift64, which is used only for jitter.
    private mutating func nextRandom() -> UInt64 {
        random ^= random << 13
        random ^= random >> 7
        random ^= random << 17
        return random
    }

    // MARK: - Verdicts

    mutating func noteFilled(
        _ key: ChunkKey, _ status: GateProtocol.FillStatus, _ errno: UInt32, _ from: FetchSource?, _ now: Duration
    ) {
        if status == .mismatch, let from, let peer = from.peer { return distrust(peer, key, from) }
        if status == .writeFailed { endStream(bringing: key, from, errno) }
        noteJudged(key, status, from, now)
        if status == .resident { losses.noteArrived(key, from: from) }
        if status == .resident, from?.origin != nil { noteArrived(key, now) }
        guard let state = states[key] else { return }
        switch state.phase {
        case .copying:
            // A verdict that names a source is not about the copy. The copy's own verdict is still to come.
            guard from == nil else { return }
            copiesInFlight -= 1
        case .fetching: break
        // The bytes came with a range that the chunk had left. If they are resident, the chunk is done. Any other
        // verdict does not concern its present source.
        case .queued, .waiting, .pausing, .locating, .following: guard status == .resident else { return }
        case .evicting: return
        }
        switch status {
        case .resident:
            let source = from ?? state.sources.first
            if source?.peer != nil, quarantines[key.blob] != nil {
                // A peer's bytes do not show that the registry is repaired, so its quarantine runs its course.
                timers.add(.release(key), at: now + limits.quarantine.longest)
            } else {
                noteGood(key)
            }
            endOthers(key, state, cameFrom: source)
            finish(key, resident: true, from: source)
        case .mismatch: judgeMismatch(key, state, from, isPastCaches: false, now)
        case .writeFailed: noteWriteFailed(key, state, errno)
        // For a copy, the chunk to copy from was evicted. For a fill, the blob is gone.
        case .unknown: state.phase == .copying ? nextSource(key, .noSource) : give(up: key, .unknownBlob)
        }
    }

    /// Ends a stream whose chunks cannot be written. All that wait for it share the failure.
    private mutating func endStream(bringing key: ChunkKey, _ from: FetchSource?, _ errno: UInt32) {
        guard let from, from.peer == nil, layout(of: key.blob, at: from)?.isStream == true,
            let (id, range) = range(bringing: key, from: from)
        else { return }
        cancel(id)
        for other in range.chunks.map({ ChunkKey(key.blob, $0) }) where other != key {
            if let state = states[other], state.phase == .fetching(range: id) { noteWriteFailed(other, state, errno) }
        }
    }

    /// Notes how far the ranges of an archive have come, so that no chunk waits for one that has passed it.
    private mutating func noteJudged(
        _ key: ChunkKey, _ status: GateProtocol.FillStatus, _ from: FetchSource?, _ now: Duration
    ) {
        inGate[key] = nil
        let bringing = ranges.compactMap { id, range in
            range.isOfArchive && range.blob == key.blob && range.chunks.contains(key.chunk) ? id : nil
        }
        for id in bringing {
            guard from == nil || from == ranges[id]?.source else { continue }
            // A range past caches gives the gate no wrong chunk, so that came with another one.
            if status == .mismatch, ranges[id]?.isPastCaches == true { continue }
            ranges[id]?.judged.insert(key.chunk)
            if status == .resident { ranges[id]?.advanced = now }
        }
    }

    /// Takes the chunk out of the quarantines of all the blob's sources, because its right bytes have come.
    private mutating func noteGood(_ key: ChunkKey) {
        guard var sources = quarantines[key.blob] else { return }
        for origin in sources.keys where sources[origin]?.noteGood(chunk: key.chunk) == true { sources[origin] = nil }
        quarantines[key.blob] = sources.isEmpty ? nil : sources
        if sources.isEmpty { out.append(.released(key.blob)) }
    }

    mutating func noteMismatch(_ key: ChunkKey, _ from: FetchSource?, _ isPastCaches: Bool, _ now: Duration) {
        if let from, let peer = from.peer { return distrust(peer, key, from) }
        guard let key = waiting(from: key), let state = states[key] else { return }
        // Bytes of an unnamed source came from a registry.
        let registry = ([state.hedge?.source] + state.sources).first { $0?.origin != nil }
        judgeMismatch(key, state, from ?? registry ?? .registry, isPastCaches: isPastCaches, now)
    }

    /// The chunk if a source is asked for it. Of an archive, one that only came along stands for the next in its range that
    /// was asked for: that one lacks its bytes too.
    private func waiting(from key: ChunkKey) -> ChunkKey? {
        if case .fetching? = states[key]?.phase { return key }
        for (id, range) in ranges where range.isOfArchive && range.blob == key.blob && range.chunks.contains(key.chunk)
        {
            for chunk in key.chunk..<range.chunks.upperBound {
                let other = ChunkKey(key.blob, chunk)
                if case .fetching(range: id)? = states[other]?.phase { return other }
            }
        }
        return nil
    }

    private mutating func judgeMismatch(
        _ key: ChunkKey, _ state: State, _ from: FetchSource?, isPastCaches: Bool, _ now: Duration
    ) {
        guard let source = state.sources.first else { return give(up: key, .mismatch) }
        if let peer = source.peer, from == nil { return distrust(peer, key, source) }
        let from = from ?? source
        // Another source is still bringing the chunk, so the source of the wrong bytes is only dropped.
        if state.hedge != nil || source != from {
            if let origin = from.origin { states[key]?.refused.append(origin) }
            if state.hedge?.source == from {
                states[key]?.hedge = nil
            } else if source == from {
                _ = goOnWithSecond(key)
            }
            return
        }
        if source.origin != nil, !state.bypassCaches {
            // A cache on the way may have sent the wrong bytes. So the registry is asked again, past caches and ahead
            // of the queue.
            states[key]?.bypassCaches = true
            return enqueue(key, atFront: true)
        }
        // One wrong byte of an archive spoils many chunks, so this may still be about the first request. The second one
        // checks its chunks itself, and gives the gate no wrong ones.
        if source.origin != nil, layout(of: key.blob, at: source)?.hasGroups == true, !isPastCaches { return }
        if let origin = source.origin {
            quarantines[key.blob, default: [:]][origin, default: Quarantine(limits: limits.quarantine)]
                .note(chunk: key.chunk, now: now)
            states[key]?.refused.append(origin)
        }
        out.append(.quarantined(key, source))
        nextSource(key, .mismatch)
    }

    private mutating func noteWriteFailed(_ key: ChunkKey, _ state: State, _ errno: UInt32) {
        let refusal = GateProtocol.Refusal(rawValue: errno) ?? .inputOutput
        let isFull = refusal.isFull
        states[key]?.refusal = isFull ? refusal : .inputOutput
        guard isFull, !state.retriedWrite else { return give(up: key, isFull ? .noSpace : .write) }
        states[key]?.retriedWrite = true
        states[key]?.phase = .evicting
        if waitingForEviction.isEmpty { out.append(.evict) }
        waitingForEviction.append(key)
    }

    mutating func noteRoom(_ made: Bool, _ now: Duration) {
        fullUntil = made ? .zero : now + limits.registryTurn
        for key in exchange(&waitingForEviction, with: []) where states[key]?.phase == .evicting {
            if made { enqueue(key, atFront: true) } else { give(up: key, .noSpace) }
        }
    }

    // MARK: - Ends of chunks

    /// Gives up the chunk, unless another one with the same bytes may still bring them.
    mutating func give(up key: ChunkKey, _ reason: FailureReason) {
        guard let state = states[key] else { return }
        switch reason {
        case .noSource, .refused, .attempts, .mismatch, .quarantined: if followOthers(key) { return }
        case .deadline, .write, .noSpace, .overload, .unknownBlob: break
        }
        if let loss: Loss = Self.loss(reason, state) { losses.note(key, loss, now: clock) }
        if state.rank == .demand { out.append(.fail(key, state.refusal, reason)) }
        finish(key, resident: false)
    }

    /// What a failure says about the chunk's sources; nil when it has another cause.
    private static func loss(_ reason: FailureReason, _ state: State) -> Loss? {
        switch reason {
        case .refused, .noSource: state.expectsPeer ? .unavailable : .refused
        case .mismatch: state.expectsPeer ? .unavailable : .damaged
        case .attempts, .deadline, .quarantined: .unavailable
        case .write, .noSpace, .overload, .unknownBlob: nil
        }
    }

    private mutating func finish(_ key: ChunkKey, resident: Bool, from source: FetchSource? = nil) {
        guard let state = states.removeValue(forKey: key) else { return }
        counts[state.rank.rawValue] -= 1
        if state.isSlow { slowReaders -= 1 }
        out.append(.finished(key, state.rank, resident: resident, source: resident ? source : nil))
        leaveFlight(key, resident: resident)
    }

    // MARK: - Time

    mutating func arm(_ alarm: Alarm, _ key: ChunkKey, at time: Duration) {
        if let serial: UInt64 = states[key]?.serial { timers.add(.alarm(alarm, key, serial: serial), at: time) }
    }

    mutating func runTimers(_ now: Duration) {
        while let timer = timers.popDue(now) {
            switch timer {
            case .release(let key): noteGood(key)
            case .alarm(let alarm, let key, let serial):
                if let state = states[key], state.serial == serial { ring(alarm, key, state, now) }
            }
        }
    }

    private mutating func ring(_ alarm: Alarm, _ key: ChunkKey, _ state: State, _ now: Duration) {
        switch alarm {
        case .retry:
            guard state.phase == .waiting else { return }
            if state.knowsPeers {
                states[key]?.peerTries = 0
                states[key]?.peersUntil = now + limits.peerTime / 2
            }
            // Peers may have the chunk by now, whatever the reason why the registry failed.
            locateAgain(key)
        case .relocate: if state.phase == .pausing { locateAgain(key) }
        case .hedge(let range): hedge(key, range, now)
        case .peersOver: endPeersTime(key, now)
        case .registryTurn: endRegistryTurn(key, now)
        case .lastResort(let range): askLastResort(key, beside: range, now)
        case .lead: endFollowing(key, now)
        case .slow:
            guard state.rank == .demand, !state.isSlow else { return }
            states[key]?.isSlow = true
            slowReaders += 1
        case .deadline: if state.rank == .demand { expire(key, state) }
        }
    }

    /// Ends the wait of a reader whose time is over. A chunk that is on its way may still arrive, for the next reader.
    private mutating func expire(_ key: ChunkKey, _ state: State) {
        switch state.phase {
        case .fetching, .copying:
            out.append(.fail(key, .inputOutput, .deadline))
            counts[FetchRank.demand.rawValue] -= 1
            counts[FetchRank.readAhead.rawValue] += 1
            states[key]?.rank = .readAhead
            if state.isSlow { slowReaders -= 1 }
            states[key]?.isSlow = false
            if case .fetching(let id) = state.phase { ranges[id]?.isLate = true }
            if let hedge = state.hedge { ranges[hedge.range]?.isLate = true }
        case .locating, .queued, .waiting, .pausing, .following, .evicting: give(up: key, .deadline)
        }
    }

    // MARK: - Dropping chunks

    /// Ends the running ranges and forgets all chunks.
    mutating func dropEverything() {
        for id in ranges.keys.sorted() { cancel(id) }
        for (key, state) in states.sorted(by: { $0.key < $1.key }) {
            out.append(.finished(key, state.rank, resident: false, source: nil))
        }
        states.removeAll()
        for rank in queues.indices { (queues[rank], parked[rank]) = ([:], [:]) }
        while let next: Duration = timers.next, let timer: Timer = timers.popDue(next) {
            if case .release(let key) = timer { noteGood(key) }
        }
        flights.removeAll()
        inGate.removeAll()
        waitingForEviction.removeAll()
        copiesInFlight = 0
        slowReaders = 0
        for rank in counts.indices { counts[rank] = 0 }
    }

    mutating func forget(_ blob: BlobID) {
        for id in ranges.keys.sorted() where ranges[id]?.blob == blob { cancel(id) }
        for key in states.keys.sorted() where key.blob == blob {
            if states[key]?.phase == .copying { copiesInFlight -= 1 }
            give(up: key, .unknownBlob)
        }
        quarantines[blob] = nil
        losses.forget(blob)
        inGate = inGate.filter { $0.key.blob != blob }
        layouts[blob] = nil
        routes[blob] = nil
        layoutsByOrigin[blob] = nil
        origins.forget(blob)
    }
}
