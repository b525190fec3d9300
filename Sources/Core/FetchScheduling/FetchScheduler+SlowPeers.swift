import ChunkCore

/// The rate at which data arrives while readers wait for one peer.
struct PeerGauge {
    /// The time of waiting that makes one measurement, and the time for which that counts.
    private static let (period, lifetime): (Duration, Duration) = (.milliseconds(750), .seconds(10))

    private var (bytes, time): (Int, Duration) = (0, .zero)
    private var last: Duration = .zero
    private var measured: (rate: Double, at: Duration)?

    /// `PeerSelector.slowdown`. A starved peer sends in bursts, so it is also measured for longer.
    let slowdown: Int

    init(slowdown: Int = 1) { self.slowdown = slowdown }

    func rate(now: Duration) -> Double? { measured.flatMap { now - $0.at < Self.lifetime ? $0.rate : nil } }

    /// Returns whether a measurement is complete.
    /// - Parameter since: the earliest first byte of the open requests that readers wait for; nil without any.
    mutating func note(_ arrived: Int, since: Duration?, now: Duration) -> Bool {
        defer { last = now }
        guard let since else { return false }
        if since - last > Self.period { (bytes, time) = (0, .zero) }
        (bytes, time) = (bytes + arrived, time + now - max(since, last))
        guard time >= Self.period * slowdown else { return false }
        measured = (Double(bytes) / (time / .seconds(1)), now)
        (bytes, time) = (0, .zero)
        return true
    }
}

/// Readers and their read-ahead leave a peer that is much slower than the registry. All other downloads stay.
extension FetchScheduler {
    /// The registry must be so many times faster, and save so many seconds on a segment.
    private static var outrunFactor: Double { 4 }
    private static var outrunSeconds: Double { 1 }

    /// The bytes of all peers count for each, since they may share this node's link.
    mutating func measurePeers(_ list: [RangeSample], _ now: Duration) {
        var (arrived, since): (Int, [NodeName: Duration?]) = (0, [:])
        for sample in list {
            guard let range: Range = ranges[sample.id], let name: NodeName = range.source.peer else { continue }
            arrived += sample.wireBytes - range.received
            ranges[sample.id]?.received = sample.wireBytes
            // A parent's pace is that of the registry, and background work pauses.
            let counts: Bool = !range.source.isParent && !range.isCancelled && (range.rank < .replay || range.isJoined)
            let earlier: Duration? = since[name] ?? nil
            since.updateValue(counts ? min(earlier ?? sample.firstByte, sample.firstByte) : earlier, forKey: name)
        }
        for (name, start) in since.sorted(by: { $0.key < $1.key }) {
            if gauges[name, default: PeerGauge()].note(arrived, since: start, now: now) { leaveIfOutrun(name) }
        }
    }

    /// Whether the source is a peer, and a reader of the chunk is better served by the registry.
    private func isOutrun(_ source: FetchSource?, _ key: ChunkKey) -> Bool {
        guard case .peer(let name, fetch: false)? = source, let rate: Double = gauges[name]?.rate(now: clock),
            let state: State = states[key], state.rank == .demand || state.rank == .readAhead, !rates.isLimited
        else { return false }
        // A parent becomes a supplier with its first response. Leaving it then would download its segment a second time.
        if let asked: Duration = routes[key.blob]?.parent, clock - asked < Self.sharedTime { return false }
        let origin: Origin = origins.ordered(key.blob).first ?? .own
        guard !origins.hasFailed(origin), layout(of: key.blob, at: .registry(origin))?.isStream == false else {
            return false
        }
        // In a rollout, the other nodes have their share of the peer's link, and would all go to the registry too.
        let link: Double = max(1, rate) * Double((1 + state.downloaders) * (gauges[name]?.slowdown ?? 1))
        let registry: Double = estimate(of: MeteredLink.registry(origin.registry)).bandwidth
        let saved = Double(limits.peerRangeBytes) * (1 / link - 1 / registry)
        return registry >= link * Self.outrunFactor && saved >= Self.outrunSeconds
    }

    /// The sources, with such peers as the last resort.
    func outrunLast(_ sources: [FetchSource], for key: ChunkKey) -> [FetchSource] {
        let outrun: [FetchSource] = sources.filter { isOutrun($0, key) }
        return outrun.isEmpty ? sources : sources.filter { !outrun.contains($0) } + outrun
    }

    /// Looks up a chunk's sources again if it waits for such a peer. Returns whether it has.
    mutating func leaveIfOutrun(_ key: ChunkKey) -> Bool {
        guard let state: State = states[key], isOutrun(state.sources.first, key) else { return false }
        switch state.phase {
        case .queued: locateAgain(key)
        case .fetching(let id) where ranges[id] != nil:
            leavePeer(key, isFailure: false)
            cancelIfUnwanted(id)
        default: return false
        }
        return true
    }

    private mutating func leaveIfOutrun(_ name: NodeName) {
        // No registry can save that much on a faster peer.
        guard let rate: Double = gauges[name]?.rate(now: clock),
            rate * Self.outrunSeconds < Double(limits.peerRangeBytes)
        else { return }
        let waiting: [ChunkKey] = states.filter { $0.value.sources.first?.peer == name }.keys.sorted()
        if waiting.count(where: { leaveIfOutrun($0) }) > 0 { out.append(.outrun(name, rate: rate)) }
    }
}
