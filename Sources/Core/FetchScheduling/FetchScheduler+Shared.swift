import ChunkCore

/// Chunks with the same bytes that are wanted at the same time, of one image or of several.
///
/// One of them is fetched, and the others copy it. There is one exception: a reader whose image comes from another
/// registry than the one being asked. That registry may be slow or gone, so the reader's own is asked as well.
struct Flight {
    /// The chunk that the others wait for.
    var leader: ChunkKey
    /// Chunks that are fetched as well.
    var besides: [ChunkKey] = []
    /// Chunks that wait, in order.
    var followers: [ChunkKey] = []
    /// The time when a follower last began to be fetched itself.
    var lastLead: Duration?

    var underWay: [ChunkKey] { [leader] + besides }

    mutating func remove(_ key: ChunkKey) {
        besides.removeAll { $0 == key }
        followers.removeAll { $0 == key }
    }
}

extension FetchScheduler {
    private func digest(of key: ChunkKey) -> Digest? { layouts[key.blob]?.index[key.chunk].digest }

    /// The flight with this chunk's bytes; nil when there is none.
    func flight(of key: ChunkKey) -> Flight? { digest(of: key).flatMap { flights[$0] } }

    // MARK: - Joining

    /// Lets a chunk wait for another one with the same bytes. False when it has to be fetched itself.
    mutating func follow(_ key: ChunkKey, _ now: Duration) -> Bool {
        guard let digest = digest(of: key), let leader = flights[digest]?.leader, leader != key,
            let leading = states[leader], let state = states[key], state.rank != .demand || isNear(key, leader)
        else { return false }
        flights[digest]?.remove(key)
        flights[digest]?.followers.append(key)
        states[key]?.phase = .following
        armLead(key, now)
        promote(leader, leading, to: state.rank, now)
        return true
    }

    /// Adds a chunk that is fetched itself to its flight.
    mutating func board(_ key: ChunkKey, _ digest: Digest) {
        if flights[digest] == nil {
            flights[digest] = Flight(leader: key)
        } else if flights[digest]?.underWay.contains(key) == false {
            flights[digest]?.besides.append(key)
        }
    }

    /// Whether a reader of the first chunk may wait for the second. It may if the bytes are here already, or come from
    /// the registry that the reader's own image would be fetched from.
    func isNear(_ key: ChunkKey, _ leader: ChunkKey) -> Bool {
        states[leader]?.phase == .copying || registry(of: key) == registry(of: leader)
    }

    private func registry(of key: ChunkKey) -> Int {
        let current = states[key]?.sources.lazy.compactMap(\.origin).first
        return (current ?? origins.ordered(key.blob).first ?? .own).registry
    }

    // MARK: - Giving up the wait

    /// Sets the time after which a reader's chunk is fetched itself, although another one with the same bytes is under
    /// way.
    mutating func armLead(_ key: ChunkKey, _ now: Duration) {
        guard let state = states[key], state.rank == .demand, let flight = flight(of: key), mayLead(key, flight) else {
            return
        }
        arm(.lead, key, at: now + limits.slowAfter)
    }

    /// False when the same blob is already asked for a chunk with these bytes: asking it twice brings nothing.
    private func mayLead(_ key: ChunkKey, _ flight: Flight) -> Bool {
        !flight.underWay.contains { $0.blob == key.blob }
    }

    /// Ends the wait of a reader that has followed for long. One chunk of a flight is added per
    /// `FetchLimits.slowAfter`, so that a hundred images which share a chunk do not ask a congested registry for it a
    /// hundred times.
    mutating func endFollowing(_ key: ChunkKey, _ now: Duration) {
        guard let state = states[key], state.phase == .following, state.rank == .demand, let flight = flight(of: key),
            mayLead(key, flight)
        else { return }
        if let last = flight.lastLead, now < last + limits.slowAfter {
            return arm(.lead, key, at: last + limits.slowAfter)
        }
        lead(key, now)
    }

    /// Asks the sources of another image, because the source of this chunk failed. It is the image of the first reader
    /// that waits for the chunk.
    mutating func leadNext(after key: ChunkKey, _ now: Duration) {
        guard let flight = flight(of: key) else { return }
        let next = flight.followers.first { states[$0]?.rank == .demand && mayLead($0, flight) }
        if let next { lead(next, now) }
    }

    /// Fetches a chunk that has waited for another one.
    mutating func lead(_ key: ChunkKey, _ now: Duration) {
        guard let digest = digest(of: key), flights[digest] != nil else { return }
        flights[digest]?.remove(key)
        flights[digest]?.besides.append(key)
        flights[digest]?.lastLead = now
        locateAgain(key)
    }

    // MARK: - Leaving

    /// Lets a chunk wait for another one with the same bytes, after its own sources could not give it. False when no
    /// other is under way.
    mutating func followOthers(_ key: ChunkKey) -> Bool {
        guard let digest = digest(of: key), var flight = flights[digest], let state = states[key], !state.repair,
            let leader = flight.underWay.first(where: { $0 != key }), let leading = states[leader]
        else { return false }
        flight.remove(key)
        flight.besides.removeAll { $0 == leader }
        flight.leader = leader
        flight.followers.append(key)
        flights[digest] = flight
        states[key]?.phase = .following
        states[key]?.sources = []
        promote(leader, leading, to: state.rank, clock)
        return true
    }

    /// Takes a finished chunk out of its flight. If it is resident, all with the same bytes copy it. Otherwise they wait
    /// for another one of them.
    mutating func leaveFlight(_ key: ChunkKey, resident: Bool) {
        guard let digest = digest(of: key), var flight = flights[digest] else { return }
        let isMember = flight.leader == key || flight.besides.contains(key) || flight.followers.contains(key)
        guard isMember else { return }
        if resident {
            flights[digest] = nil
            for other in flight.underWay + flight.followers where other != key { copy(other, from: key) }
            return
        }
        flight.remove(key)
        flights[digest] = flight
        guard flight.leader == key else { return }
        // The next leader is a chunk of the highest rank, preferably one that is under way.
        let next = (flight.besides + flight.followers).min { rank(of: $0) ?? .background < rank(of: $1) ?? .background }
        guard let next else { return flights[digest] = nil }
        flight.remove(next)
        flight.leader = next
        flights[digest] = flight
        if states[next]?.phase == .following { locateAgain(next) }
    }

    /// Copies a chunk from another one with the same bytes, which has arrived. The chunk's own requests are not needed
    /// any more.
    private mutating func copy(_ key: ChunkKey, from location: ChunkKey) {
        guard let state = states[key] else { return }
        if state.repair {
            // The chunk is on disk with wrong bytes, which its own sources have to overwrite.
            if state.phase == .following { locateAgain(key) }
            return
        }
        switch state.phase {
        case .copying, .evicting: return
        case .fetching(let id):
            // If its range has ended, the gate has the chunk's own bytes already.
            guard ranges[id] != nil else { return }
            states[key]?.phase = .following
            cancelIfUnwanted(id)
        case .locating, .queued, .waiting, .pausing, .following: break
        }
        if let hedge = state.hedge { cancel(hedge.range) }
        states[key]?.hedge = nil
        let sources = placed([.local(location), .registry], for: key)
        states[key]?.sources = sources
        enqueue(key, atFront: false)
    }
}
