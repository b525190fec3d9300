import ChunkCore

/// How far a request has come.
package struct RangeSample: Equatable, Sendable {
    package let id: UInt64
    /// The time at which its first byte arrived.
    package let firstByte: Duration
    /// Bytes since then, as the blob stores them.
    package let bytes: Int
    /// The same bytes as they were sent. A peer compresses in its own way.
    package let wireBytes: Int
    /// The time that it waited for a CPU of this node before it could start.
    package let lag: Duration

    package init(id: UInt64, firstByte: Duration, bytes: Int, wireBytes: Int? = nil, lag: Duration = .zero) {
        self.id = id
        self.firstByte = firstByte
        self.bytes = bytes
        self.wireBytes = wireBytes ?? bytes
        self.lag = lag
    }
}

/// What a `LinkMeter` measures. All peers together stand for this node's own link.
enum MeteredLink: Hashable {
    case registry(Int)
    case peers
    case peer(NodeName)

    static func all(of source: FetchSource) -> [MeteredLink] {
        source.peer.map { [.peers, .peer($0)] } ?? source.origin.map { [.registry($0.registry)] } ?? []
    }
}

/// The kinds of source that a blob was last requested from, and the rate at which its chunks arrive from registries.
struct BlobRoute {
    /// While nodes start together, requests alternate between both kinds. A kind counts until only the other one has
    /// been used for this long.
    private static let overlap: (registry: Duration, peers: Duration) = (.seconds(1), .seconds(10))
    private static let period: Duration = .milliseconds(250)

    private(set) var registry: (number: Int, at: Duration)?
    private(set) var peers: Duration?
    /// The last request to a parent. While it is set, the cluster is still downloading the blob.
    private(set) var parent: Duration?
    private var current: (begun: Duration, bytes: Int) = (.zero, 0)
    private var lastRate: Double = 0
    /// The earliest time for `FetchScheduler.relocateQueued`, and the pause after it.
    var relocation: (at: Duration, pause: Duration) = (.zero, .milliseconds(50))

    /// Bytes per second in the last period, or in the current one if that is already more.
    var rate: Double {
        let seconds: Double = Self.period / .seconds(1)
        return max(lastRate, Double(current.bytes) / seconds)
    }

    mutating func noteArrived(_ bytes: Int, now: Duration) {
        if now - current.begun >= Self.period {
            lastRate = Double(current.bytes) / ((now - current.begun) / .seconds(1))
            current = (now, 0)
        }
        current.bytes += bytes
    }

    mutating func noteRequest(to source: FetchSource, now: Duration) {
        if let origin: Origin = source.origin { registry = (origin.registry, now) } else { peers = now }
        if let registry, now - registry.at > Self.overlap.registry { self.registry = nil }
        if let peers, now - peers > Self.overlap.peers { self.peers = nil }
        if source.isParent { parent = now } else if let parent, now - parent > Self.overlap.peers { self.parent = nil }
    }
}

/// The latency and bandwidth of each source.
extension FetchScheduler {
    /// Peers whose measurements are kept. Beyond it, those without a request are forgotten.
    private static var maxMeters: Int { 1024 }

    /// The highest bandwidth and latency that `estimate(for:)` reports for peers. Sixteen such round trips fit the
    /// read-ahead window of a near source.
    private static var maxPeerBandwidth: Double { 200e6 }
    private static var maxPeerLatency: Duration { .milliseconds(40) }
    /// The least distance of a registry that makes a whole cluster guess, and the most that counts.
    private static var sharedDistances: ClosedRange<Duration> { .milliseconds(25) ... .milliseconds(100) }
    /// How long other nodes count as downloading along with this one after a request to a parent or from a child.
    static var sharedTime: Duration { .seconds(10) }

    /// The link over which a blob's chunks come, within the download limits.
    ///
    /// Peers download what they are asked for and lack, so their speed must not widen the window: it would all queue at
    /// a registry that may be slow, until nodes give up on their parents. When chunks come from both, only what
    /// this node receives from the registry counts, and the other nodes' queue counts as latency only up to 100 ms.
    package func estimate(for blob: BlobID) -> LinkEstimate {
        let route: BlobRoute = routes[blob] ?? BlobRoute()
        var link: LinkEstimate
        if route.peers == nil {
            let number: Int = route.registry?.number ?? (origins.ordered(blob).first ?? .own).registry
            link = estimate(of: MeteredLink.registry(number))
        } else if let number: Int = route.registry?.number {
            link = estimate(of: MeteredLink.registry(number))
            let latency: Duration = min(link.latency, .milliseconds(100))
            link = LinkEstimate(latency: latency, distance: link.distance, bandwidth: route.rate, limits: limits)
        } else {
            link = estimate(of: MeteredLink.peers)
            var narrow: FetchLimits = limits
            narrow.maxRanges = limits.speculativeRanges
            // While the cluster downloads, a peer's first byte may have waited for the registry. That is not distance.
            let latency: Duration = route.parent == nil ? min(link.latency, Self.maxPeerLatency) : .zero
            let bandwidth: Double = min(link.bandwidth, Self.maxPeerBandwidth)
            link = LinkEstimate(latency: latency, distance: link.distance, bandwidth: bandwidth, limits: narrow)
        }
        let kind: DownloadRates.Kind = DownloadRates.Kind(rank: .readAhead, isRegistry: route.peers == nil)
        guard let rate: UInt64 = rates.bytesPerSecond(kind), Double(rate) < link.bandwidth else { return link }
        return LinkEstimate(latency: link.latency, distance: link.distance, bandwidth: Double(rate), limits: limits)
    }

    /// The unit in which a blob's chunks are fetched before they are read.
    ///
    /// While the cluster downloads the blob, a miss waits for the registry whichever node asks it, and the nodes' guesses
    /// are mostly the same chunks. So a clearly distant registry counts as it does for a node alone.
    package func roundTrip(for blob: BlobID) -> RoundTrip {
        guard let layout: BlobLayout = layouts[blob] else { return .negligible }
        guard routes[blob]?.parent != nil else { return RoundTrip(estimate(for: blob), layout) }
        let registry: LinkEstimate = estimate(of: MeteredLink.registry((origins.ordered(blob).first ?? .own).registry))
        guard registry.distance >= Self.sharedDistances.lowerBound else { return .negligible }
        let rate: UInt64 = rates.bytesPerSecond(DownloadRates.Kind(rank: .readAhead, isRegistry: true)) ?? .max
        let link = LinkEstimate(
            latency: min(registry.distance, Self.sharedDistances.upperBound),
            bandwidth: min(registry.bandwidth, Self.maxPeerBandwidth, Double(rate)))
        return RoundTrip(link, layout)
    }

    /// The same for the neighbors of a miss. Reads of small files never show that a distant registry is fast, so until
    /// its bandwidth is known, a miss brings enough neighbors to measure it.
    package func roundTrip(aroundMissIn blob: BlobID) -> RoundTrip {
        let measured: RoundTrip = roundTrip(for: blob)
        guard measured == .negligible, let layout: BlobLayout = layouts[blob], let route: BlobRoute = routes[blob],
            route.peers == nil, let number: Int = route.registry?.number,
            meters[.registry(number)]?.knowsBandwidth == false,
            rates.bytesPerSecond(DownloadRates.Kind(rank: .readAhead, isRegistry: true)) == nil,
            estimate(for: blob).distance >= LinkEstimate.shortestDistance
        else { return measured }
        return RoundTrip(bytes: LinkMeter.probeBytes, of: layout)
    }

    /// Whether background work on this blob would delay blocked readers.
    package func pausesBackground(of blob: BlobID) -> Bool { urgentDemand > 0 && !estimate(for: blob).isFar }

    /// A parent passes on what it downloads, so its link is that of the whole route.
    func estimate(of source: FetchSource, for blob: BlobID) -> LinkEstimate {
        if source.isParent, routes[blob]?.peers != nil { return estimate(for: blob) }
        return estimate(of: SourceLane(source))
    }

    func estimate(of lane: SourceLane) -> LinkEstimate {
        estimate(of: lane.registry.map(MeteredLink.registry) ?? .peers)
    }

    func estimate(of link: MeteredLink) -> LinkEstimate {
        var limits: FetchLimits = limits
        if case .registry = link { limits.maxRanges = min(limits.maxRanges, limits.maxRegistryRanges) }
        return (meters[link] ?? LinkMeter()).estimate(limits)
    }

    /// Takes the progress of all requests that have received a byte.
    mutating func noteProgress(_ list: [RangeSample], _ now: Duration) {
        guard limits.adapts else { return }
        measurePeers(list, now)
        var samples: [MeteredLink: (rate: Double, bytes: Int, isLong: Bool)] = [:]
        for progress in list {
            guard let range: Range = ranges[progress.id] else { continue }
            ranges[progress.id]?.hasAnswered = true
            for link in MeteredLink.all(of: range.source) {
                // A parent may have waited for its own download.
                if !range.hasAnswered, !range.source.isParent {
                    // A peer answers from its disk, and a registry has the requests of the other nodes as well.
                    let response = DistanceMeter.Response(
                        begun: range.begun, time: progress.firstByte - range.begun, lag: progress.lag,
                        mayHaveQueued: range.source.peer != nil || range.begun < sharedUntil)
                    meters[link, default: LinkMeter()].noteFirstByte(of: response, wasAlone: range.wasAlone)
                }
                let start: Duration = min(progress.firstByte, range.begun + (meters[link]?.longestSetup ?? .zero))
                let time: Duration = max(now - start, LinkMeter.shortestSample)
                samples[link, default: (0, 0, false)].rate += Double(progress.bytes) / (time / .seconds(1))
                samples[link]?.bytes += progress.bytes
                if time >= LinkMeter.longSample { samples[link]?.isLong = true }
            }
        }
        for (link, sample) in samples {
            meters[link, default: LinkMeter()]
                .noteRate(sample.rate, bytes: sample.bytes, isLong: sample.isLong, now: now)
        }
        if meters.count > Self.maxMeters {
            let used: Set<NodeName> = Set(ranges.values.compactMap(\.source.peer))
            meters = meters.filter { if case .peer(let name) = $0.key { used.contains(name) } else { true } }
            gauges = gauges.filter { used.contains($0.key) }
        }
    }

    /// Counts a chunk from a registry for its blob's route.
    mutating func noteArrived(_ key: ChunkKey, _ now: Duration) {
        guard limits.adapts, let layout: BlobLayout = layouts[key.blob], key.chunk < layout.index.count else { return }
        routes[key.blob]?.noteArrived(Int(layout.storedShare(of: key.chunk)), now: now)
    }

    /// Reduces the requests to a registry or bucket that answered this one with status 429 or 503.
    mutating func noteThrottled(_ id: UInt64, _ now: Duration) {
        guard let range: Range = ranges[id], let number: Int = range.lane.registry else { return }
        let open: Int = ranges.values.count { !$0.isCancelled && $0.lane.registry == number }
        meters[.registry(number), default: LinkMeter()].noteThrottled(begun: range.begun, open: open, now: now)
    }
}
