import ChunkCore
import DequeModule

extension FetchScheduler {
    /// Starts every chunk that may start: first those of readers, then of other nodes, read-ahead and background. A
    /// limit that all lanes share serves the highest rank in any lane first, and peers and each repository in turn.
    mutating func dispatch(_ now: Duration) {
        rateOpensAt = nil
        var held: Set<SourceLane> = []
        for rank in FetchRank.allCases where !queues[rank.rawValue].isEmpty || !parked[rank.rawValue].isEmpty {
            // An empty queue gives the parked chunks their lane's turn.
            if !parked[rank.rawValue].isEmpty, queues[rank.rawValue][.peer] == nil { queues[rank.rawValue][.peer] = [] }
            let lanes = SourceLane.order(
                queues[rank.rawValue].keys, registriesFirst: registryIsNext, after: lastLane)
            for lane in lanes where !held.contains(lane) {
                while let key = lane == .peer ? nextFromPeers(rank) : head(of: rank, lane) {
                    guard start(key, rank, now) else {
                        // No lower rank may take the slot for which this chunk waits.
                        held.insert(lane)
                        break
                    }
                }
            }
        }
    }

    /// Sets new limits for downloads. Send `tick` after it, since waiting chunks may start now.
    package mutating func setRates(_ limits: DownloadLimits) {
        rates.change(limits)
        // Earlier charges are forgotten, so that none of them is given back.
        for id in ranges.keys { ranges[id]?.charged = 0 }
        if rateOpensAt != nil { rateOpensAt = .zero }
        registryIsNext = false
    }

    /// Charges a part of a long download to the limits. Returns the bytes that are left, and the time to wait before
    /// the part may come. Downloads without a reader take turns, so that their debt stays below what readers may have.
    /// - Parameter range: the range that brings the bytes, if there is one.
    package mutating func pay(
        _ bytes: Int, isRegistry: Bool, range id: UInt64?, now: Duration
    ) -> (left: Int, wait: Duration) {
        var hasReader = false
        if let id, let range = ranges[id] {
            hasReader = range.chunks.contains { isAwaited(ChunkKey(range.blob, $0), id) }
        }
        let kind = DownloadRates.Kind(rank: hasReader ? .demand : .readAhead, isRegistry: isRegistry)
        guard let opens = rates.opensAt(kind) else { return (0, .zero) }
        if !hasReader {
            guard now >= nextPayment else { return (bytes, nextPayment - now) }
            nextPayment = opens
        }
        let part = min(bytes, rates.longestRequestBytes(kind) ?? .max)
        rates.charge(part, kind, now: now)
        return (bytes - part, max(.zero, opens - now))
    }

    /// The time at which the limits let a range start; nil when it may start now.
    func heldUntil(_ rank: FetchRank, _ lane: SourceLane, _ now: Duration) -> Duration? {
        rates.opensAt(DownloadRates.Kind(rank: rank, isRegistry: lane.registry != nil)).flatMap { $0 > now ? $0 : nil }
    }

    /// The first live entry of a queue. Stale ones are dropped on the way.
    private mutating func head(of rank: FetchRank, _ lane: SourceLane) -> ChunkKey? {
        while let entry = queues[rank.rawValue][lane]?.first {
            if let state = states[entry.key], state.serial == entry.serial, state.phase == .queued,
                state.rank == rank, SourceLane(state.sources.first) == lane
            {
                return entry.key
            }
            queues[rank.rawValue][lane]?.removeFirst()
        }
        queues[rank.rawValue][lane] = nil
        return nil
    }

    /// The first chunk whose peer has a slot. The chunks before it are parked.
    private mutating func nextFromPeers(_ rank: FetchRank) -> ChunkKey? {
        for name in parked[rank.rawValue].keys.sorted() {
            guard let (key, source) = head(of: rank, parkedFor: name) else { continue }
            if hasSlot(for: rank, atPeer: source) { return key }
        }
        var full: FetchSource?
        while let key = head(of: rank, .peer) {
            guard let state: State = states[key], let source: FetchSource = state.sources.first,
                let name: NodeName = source.peer, source == full || !hasSlot(for: rank, atPeer: source)
            else { return key }
            full = source
            queues[rank.rawValue][.peer]?.removeFirst()
            parked[rank.rawValue][name, default: []].append((key, state.serial))
        }
        return nil
    }

    private func hasSlot(for rank: FetchRank, atPeer source: FetchSource) -> Bool {
        freeSlots(for: rank, atPeer: source) > 0 || hasExtraSlot(for: rank, at: source)
    }

    private mutating func head(of rank: FetchRank, parkedFor name: NodeName) -> (ChunkKey, FetchSource)? {
        while let entry = parked[rank.rawValue][name]?.first {
            if let state: State = states[entry.key], state.serial == entry.serial, state.phase == .queued,
                state.rank == rank, let source: FetchSource = state.sources.first, source.peer == name
            {
                return (entry.key, source)
            }
            parked[rank.rawValue][name]?.removeFirst()
        }
        parked[rank.rawValue][name] = nil
        return nil
    }

    /// Starts the chunk at the head of a queue, with the chunks that can travel along. False when it has to wait.
    private mutating func start(_ key: ChunkKey, _ rank: FetchRank, _ now: Duration) -> Bool {
        guard let state = states[key], let source = state.sources.first else {
            give(up: key, .noSource)
            return true
        }
        switch source {
        case .local(let location):
            guard copiesInFlight < limits.copies else { return false }
            copiesInFlight += 1
            states[key]?.phase = .copying
            out.append(.copy(to: key, from: location))
            return true
        case .peer:
            return startRange(key, state, source, now)
        case .registry(let origin):
            if let quarantine = quarantines[key.blob]?[origin], !quarantine.allows(key.chunk, rank, now: now),
                !state.bypassCaches
            {
                nextSource(key, .quarantined)
                return true
            }
            return startRange(key, state, source, now)
        }
    }

    private mutating func startRange(
        _ key: ChunkKey, _ state: State, _ source: FetchSource, _ now: Duration
    ) -> Bool {
        guard let layout = layout(of: key.blob, at: source) else {
            give(up: key, .unknownBlob)
            return true
        }
        if layout.hasGroups, joinGroup(key, state, source) { return true }
        if source.peer == nil, layout.isStream, now < fullUntil {
            states[key]?.refusal = .noSpace
            give(up: key, .noSpace)
            return true
        }
        let lane = SourceLane(source)
        let link: LinkEstimate = estimate(of: source, for: key.blob)
        let slots: Int = freeSlots(for: state.rank, at: source, link)
        let isExtra: Bool = slots <= 0 && hasExtraSlot(for: state.rank, at: source)
        guard slots > 0 || isExtra || state.rank == .demand && makeSlot(in: lane) else { return false }
        if let opens = heldUntil(state.rank, lane, now) {
            rateOpensAt = min(opens, rateOpensAt ?? opens)
            return false
        }
        let run = key.chunk..<key.chunk + run(from: key, state, source, layout, link, slots: max(1, slots))
        let chunks = source.peer == nil ? layout.comingAlong(with: run) : run
        routes[key.blob, default: BlobRoute()].noteRequest(to: source, now: now)
        if source.isParent { sharedUntil = now + Self.sharedTime }
        if lane == .peer { for chunk in chunks { startTimeout(ChunkKey(key.blob, chunk), now) } }
        let id = emitRange(key, states[key] ?? state, source, chunks, layout, now)
        ranges[id]?.isExtra = isExtra
        for chunk in chunks {
            let member = ChunkKey(key.blob, chunk)
            // Chunks that only come along are not waited for, unless they are in a queue.
            guard run.contains(chunk) || states[member]?.phase == .queued else { continue }
            // A chunk that was wrong once waits only for a range past caches, which tells whether it is wrong again.
            if source.peer == nil, states[member]?.bypassCaches == true, !state.bypassCaches { continue }
            states[member]?.phase = .fetching(range: id)
            if source.peer == nil {
                states[member]?.attempts += 1
                armRegistryTurn(member, now)
                armLastResort(member, now)
            } else {
                armHedge(member, now)
            }
        }
        return true
    }

    func layout(of blob: BlobID, at source: FetchSource) -> BlobLayout? {
        source.origin.flatMap { layoutsByOrigin[blob]?[$0] } ?? layouts[blob]
    }

    /// A range under way that has the chunk.
    func range(bringing key: ChunkKey, from source: FetchSource, onlyPastCaches: Bool = false) -> (
        key: UInt64, value: Range
    )? {
        ranges.first { _, range in
            range.blob == key.blob && range.source == source && !range.isCancelled && range.chunks.contains(key.chunk)
                && !range.judged.contains(key.chunk) && (range.isPastCaches || !onlyPastCaches)
        }
    }

    /// Lets a chunk wait for a range that brings it along, though it was not wanted when the range began.
    private mutating func joinGroup(_ key: ChunkKey, _ state: State, _ source: FetchSource) -> Bool {
        guard source.peer == nil, !state.repair else { return false }
        if !state.bypassCaches, let id = inGate[key] {
            states[key]?.phase = .fetching(range: id)
            return true
        }
        let known = range(bringing: key, from: source, onlyPastCaches: state.bypassCaches)
        guard let (id, range) = known, state.rank != .demand || !isFar(key, from: id, range) else { return false }
        states[key]?.phase = .fetching(range: id)
        if state.rank < range.rank { out.append(.hasten(range: id)) }
        return true
    }

    /// Whether a range without readers has many bytes to bring before a chunk, which a range of its own brings earlier.
    private func isFar(_ key: ChunkKey, from id: UInt64, _ range: Range) -> Bool {
        guard range.rank != .demand, let layout = layout(of: key.blob, at: range.source),
            let front = range.chunks.first(where: { states[ChunkKey(key.blob, $0)]?.phase == .fetching(range: id) })
        else { return false }
        let begin = layout.comingAlong(with: key.chunk..<key.chunk + 1).lowerBound
        return front < begin && layout.storedRange(of: front..<begin).count > limits.joinBytes
    }

    /// Orders a range to be fetched. Returns its number.
    mutating func emitRange(
        _ key: ChunkKey, _ state: State, _ source: FetchSource, _ chunks: Swift.Range<Int>, _ layout: BlobLayout,
        _ now: Duration
    ) -> UInt64 {
        let id = nextRange
        nextRange += 1
        let isPeer = source.peer != nil
        let bytes = isPeer ? layout.rawRange(of: chunks) : layout.storedRange(of: chunks)
        let kind = DownloadRates.Kind(rank: state.rank, isRegistry: !isPeer)
        // A stream is paid for while it comes. Its whole debt would keep all readers waiting.
        let charged =
            !isPeer && layout.isStream ? min(bytes.count, rates.longestRequestBytes(kind) ?? .max) : bytes.count
        ranges[id] = Range(
            blob: key.blob, chunks: chunks, rank: state.rank, source: source, charged: charged,
            begun: now, bytes: bytes.count, wasAlone: ranges.isEmpty,
            isPastCaches: !isPeer && state.bypassCaches, isOfArchive: !isPeer && layout.hasGroups)
        rates.charge(charged, kind, now: now)
        if rates.hasTotal { registryIsNext = isPeer }
        if !isPeer { lastLane = SourceLane(source) }
        for chunk in chunks where states[ChunkKey(key.blob, chunk)]?.rank == .demand {
            note(source, askedFor: ChunkKey(key.blob, chunk))
        }
        out.append(
            .fetch(
                RangePlan(
                    id: id, blob: key.blob, source: source, chunks: chunks, stored: bytes, rank: state.rank,
                    bypassCaches: !isPeer && state.bypassCaches, repair: state.repair,
                    wait: wait(for: source, state, now), unpaid: bytes.count - charged,
                    yieldsToReaders: state.rank == .background && !estimate(of: source, for: key.blob).isFar)))
        return id
    }

    private mutating func note(_ source: FetchSource, askedFor key: ChunkKey) {
        guard let asked = states[key]?.asked, asked.count < Whereabouts.maxAsked, !asked.contains(source) else {
            return
        }
        states[key]?.asked.append(source)
    }

    /// The number of chunks from `key` on that are queued for the same source and fit one range. The first never waits
    /// for the others: they travel along only if they are wanted already. A short queue is split among the free
    /// `slots`, since a source may limit the rate of each connection.
    private func run(
        from key: ChunkKey, _ state: State, _ source: FetchSource, _ layout: BlobLayout, _ link: LinkEstimate,
        slots: Int
    ) -> Int {
        if state.bypassCaches || state.repair { return 1 }
        let isPeer = source.peer != nil
        let longest = min(
            isPeer || state.rank == .replay ? limits.peerRangeBytes : limits.rangeBytes,
            rates.longestRequestBytes(DownloadRates.Kind(rank: state.rank, isRegistry: !isPeer)) ?? .max)
        let queued: Int = queues[state.rank.rawValue][SourceLane(source)]?.count ?? 0
        let waiting: Int = source.peer.flatMap { parked[state.rank.rawValue][$0]?.count } ?? 0
        let share: Int = (queued + waiting + slots - 1) / slots
        // A parent answers with the chunks that it has so far, and splits its own download.
        let isSplit: Bool = !source.isParent
        // Other nodes wait for a shared segment. Over more connections, each would be slower to send its first chunk.
        let isShared: Bool = !isPeer && (state.rank == .relayed || routes[key.blob]?.peers != nil)
        let shortest: Int = max(limits.minRangeBytes, isShared ? limits.peerRangeBytes : 0)
        var count = 1
        while key.chunk + count < layout.index.count {
            let chunks = key.chunk..<key.chunk + count + 1
            let bytes = isPeer ? layout.rawRange(of: chunks) : layout.storedRange(of: chunks)
            guard bytes.count <= longest, let other = states[ChunkKey(key.blob, key.chunk + count)],
                other.phase == .queued, other.sources.first == source, !other.bypassCaches, !other.repair
            else { break }
            // A cut within a group of an archive would download the group's beginning twice.
            let next: Int = chunks.upperBound - 1
            if isSplit, bytes.count > max(shortest, count < share ? link.requestBytes : 0),
                isPeer || layout.comingAlong(with: next..<next + 1).lowerBound == next
            {
                break
            }
            count += 1
        }
        return count
    }
}
