import ChunkCore
import PeerNetwork
import Testing

@Suite struct CompressionPolicyTests {
    private static let size = 512 << 10
    private static let (slow, gigabit, fast) = (5_000_000, 125_000_000, 1_200_000_000)
    private let id: WireID
    private var policy = CompressionPolicy(processors: 2)

    init() throws { id = try #require(WireID(rawBytes: [UInt8](repeating: 1, count: 32))) }

    private func request(_ rank: PeerRank, link: Int?, isOtherZone: Bool = false) -> ChunkRequest {
        ChunkRequest(
            chunk: id, blob: id, at: 0, rank: rank,
            compression: CompressionOffer(linkRate: link, isOtherZone: isOtherZone, isReaderBlocked: rank == .demand))
    }

    /// The number of chunks that are admitted before one is refused, while none finishes.
    private func admitted(_ request: ChunkRequest, waited: Duration = .zero) -> Int {
        var policy = policy
        return (0..<10_000).first { _ in policy.admit(Self.size, of: request, waited: waited) == nil } ?? .max
    }

    @Test func deltasAreMadeUnlessAReaderOnAFastLinkWaits() {
        let wanted = [
            request(.background, link: Self.fast), request(.ahead, link: Self.fast, isOtherZone: true),
            request(.demand, link: Self.slow),
        ]
        for asked in wanted {
            #expect(policy.effort(for: asked, hasBase: true) == .delta && policy.effort(for: asked) != .delta)
        }
        #expect(policy.effort(for: request(.demand, link: Self.gigabit, isOtherZone: true), hasBase: true) == .fast)
        #expect(policy.effort(for: request(.ahead, link: nil), hasBase: true) == nil)
    }

    @Test(arguments: PeerRank.allCases) func aClientThatOffersNothingGetsRawChunks(rank: PeerRank) {
        let old = ChunkRequest(chunk: id, blob: id, at: 0, rank: rank)
        #expect(policy.effort(for: old) == nil && admitted(old) == 0)
    }

    @Test(arguments: [PeerRank.demand, .ahead]) func aReaderGetsFramesOnlyOnASlowLink(rank: PeerRank) {
        let efforts = [nil, Self.fast, Self.gigabit, Self.slow].map { policy.effort(for: request(rank, link: $0)) }
        #expect(efforts == [nil, nil, .fast, .thorough])
    }

    @Test func backgroundWorkIsCompressedOnAnyLink() {
        let efforts = [nil, Self.fast, Self.slow].map { policy.effort(for: request(.background, link: $0)) }
        #expect(efforts == [.fast, .fast, .thorough])
    }

    @Test func whileAPodNeedsTheProcessorsOnlyAFastLinkWithinTheZoneGetsRawChunks() {
        let requests = [
            request(.background, link: Self.fast), request(.background, link: Self.gigabit),
            request(.background, link: Self.fast, isOtherZone: true),
        ]
        #expect(requests.map { policy.effort(for: $0, isYielding: true) } == [nil, .fast, .thorough])
    }

    @Test func acrossZonesOnlyABlockedReaderOnAFastLinkGetsRawChunks() {
        let efforts = PeerRank.allCases.map { policy.effort(for: request($0, link: Self.fast, isOtherZone: true)) }
        #expect(efforts == [nil, .thorough, .thorough])
        #expect(policy.effort(for: request(.demand, link: Self.gigabit, isOtherZone: true)) == .fast)
        // A parent asks with the rank of a reader for whatever its children want.
        var relayed = request(.demand, link: Self.fast)
        relayed.compression = CompressionOffer(linkRate: Self.fast, isOtherZone: true, isReaderBlocked: false)
        #expect(policy.effort(for: relayed) == .thorough)
    }

    @Test mutating func theMeasuredSpeedOfTheCompressorDecides() throws {
        let (reader, background) = (request(.demand, link: Self.gigabit), request(.background, link: nil))
        for (milliseconds, expected) in [(10, nil), (1, CompressionPolicy.Effort.fast)] {
            for _ in 0..<64 {
                let job = policy.admit(Self.size, of: background, waited: .zero)
                policy.finish(try #require(job), cpuTime: .milliseconds(milliseconds))
            }
            #expect(policy.effort(for: reader) == expected)
        }
    }

    @Test func theQueueIsBoundedAndShortestForReaders() {
        let counts = PeerRank.allCases.map { admitted(request($0, link: Self.gigabit)) }
        // At 300 MB/s a chunk takes 1.75 ms. It takes 4.2 ms on the link, and background work may wait for 250 ms.
        #expect(counts == [1, 10, 144])
        #expect(admitted(request(.ahead, link: 1)) < 144)
    }

    @Test func aResponseThatHasWaitedLongUsesOnlyAnIdleThread() {
        #expect(admitted(request(.background, link: nil), waited: CompressionPolicy.timeout.response) == 1)
    }

    @Test mutating func anAbandonedJobMakesRoom() throws {
        let reader = request(.demand, link: Self.gigabit)
        let job = policy.admit(Self.size, of: reader, waited: .zero)
        #expect(admitted(reader) == 0)
        policy.finish(try #require(job), cpuTime: nil)
        #expect(admitted(reader) == 1)
    }

    @Test func aQuarterOfTheProcessorsCompress() {
        #expect([1, 2, 8, 16, 192].map { CompressionPolicy(processors: $0).threads } == [1, 1, 2, 4, 8])
    }

    @Test func anOfferSurvivesTheWireAndUnknownFieldsAreIgnored() throws {
        func parsed(_ headers: [(name: String, value: String)]) throws -> CompressionOffer? {
            let call = try PeerCall(method: "GET", target: PeerCall.chunks(request(.demand, link: nil)).target) {
                name in
                headers.first { $0.name.lowercased() == name }?.value
            }
            guard case .chunks(let request) = call else { return nil }
            return request.compression
        }
        for link in [nil, 0, Self.slow, .max] {
            let sent = request(.background, link: link, isOtherZone: link == nil)
            #expect(try parsed(PeerCall.chunks(sent).headers) == sent.compression)
        }
        #expect(try parsed([("Chunkd-Accept", "later"), ("Chunkd-Metered", "1")]) == nil)
        #expect(
            try parsed([("Chunkd-Accept", "later, zstd"), ("Chunkd-Link-Rate", "-1"), ("Chunkd-Metered", "yes")])
                == CompressionOffer(linkRate: nil, isOtherZone: false, isReaderBlocked: false))
    }
}

@Suite struct DeliveryGaugeTests {
    /// All rates are in MB/s.
    private func corrected(_ reported: Int?, by samples: [UInt64], bytes: UInt64 = 512 << 10) throws -> Int? {
        let (peer, other) = (try #require(NodeName("a")), try #require(NodeName("b")))
        var gauge = DeliveryGauge()
        for rate in samples { gauge.note(.init(bytes: bytes, rate: rate * 1_000_000), to: peer) }
        let offer = CompressionOffer(
            linkRate: reported.map { $0 * 1_000_000 }, isOtherZone: false, isReaderBlocked: false)
        #expect(gauge.corrected(offer, of: other) == offer)
        return gauge.corrected(offer, of: peer).linkRate.map { $0 / 1_000_000 }
    }

    @Test func busyProcessorsDoNotMakeAFastLinkSlow() throws {
        #expect(try corrected(100, by: [319, 9102, 3, 1107, 517, 7240, 51, 1671]) == 517)
    }

    @Test func aSlowLinkKeepsItsRate() throws {
        #expect(try corrected(25, by: [6, 7, 3, 5]) == 25, "connections share the link")
        #expect(try corrected(25, by: [3000, 23]) == 25, "one response met an idle shaper")
        #expect(try corrected(25, by: [3000, 3000], bytes: 200_000) == 25, "all fit into its burst")
        #expect(try corrected(5, by: [3000, 3000]) == 30, "a proxy hides the link")
    }

    @Test func onlyTheLatestSamplesCount() throws {
        #expect(try corrected(25, by: Array(repeating: 3000, count: 100) + [20, 20, 20, 20]) == 25)
    }

    @Test func anUnmeasuredLinkStaysSo() throws { #expect(try corrected(nil, by: [5]) == nil) }
}

@Suite struct LinkGaugeTests {
    private var gauge = LinkGauge()
    private var now: Duration = .zero

    /// Receives one record on each of `streams` responses, in turns of 10,000 bytes.
    private mutating func receive(streams: Int, pieces: Int, each time: Duration) {
        for piece in 0..<pieces {
            for _ in 0..<streams {
                now += time
                gauge.note(10_000, wasFlowing: piece > 0, isFlowing: piece < pieces - 1, now: now)
            }
        }
    }

    private func isNear(_ rate: Int) -> Bool { gauge.rate.map { abs($0 - rate) < rate / 10 } ?? false }

    @Test mutating func aFewBytesSayNothing() {
        receive(streams: 1, pieces: 4, each: .microseconds(100))
        #expect(gauge.rate == nil)
    }

    @Test(arguments: [1, 8]) mutating func responsesThatShareTheLinkAddUp(streams: Int) {
        receive(streams: streams, pieces: 50, each: .microseconds(100))
        #expect(isNear(100_000_000))
    }

    @Test mutating func theWaitForTheCompressorDoesNotMakeTheLinkSlow() {
        for _ in 0..<20 {
            receive(streams: 1, pieces: 15, each: .microseconds(10))
            now += .milliseconds(5)
        }
        #expect(isNear(1_000_000_000))
    }

    @Test mutating func itFollowsAChangeInBothDirections() {
        receive(streams: 1, pieces: 5000, each: .microseconds(10))
        receive(streams: 1, pieces: 300, each: .milliseconds(10))
        #expect(isNear(1_000_000))
        receive(streams: 1, pieces: 8000, each: .microseconds(10))
        #expect(isNear(1_000_000_000))
    }
}
