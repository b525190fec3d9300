import ChunkCore
import FetchScheduling
import Testing

/// How the number and size of requests follow the measured link.
@Suite struct AdaptiveLimitTests {
    /// A scheduler with one blob of 4 GiB, and its open requests.
    private struct Rig {
        let blob = BlobID(1)
        var scheduler: FetchScheduler
        var now = Duration.zero
        var open: [RangePlan] = []
        var source: FetchSource = .registry

        init(_ change: (inout FetchLimits) -> Void = { _ in }) {
            var limits = FetchLimits()
            change(&limits)
            scheduler = FetchScheduler(limits: limits)
            scheduler.register(blob, Blobs.layout(chunks: 8192))
        }

        var estimate: LinkEstimate { scheduler.estimate(for: blob) }

        mutating func send(_ event: FetchScheduler.Event) {
            for case .fetch(let plan) in scheduler.handle(event, now: now) { open.append(plan) }
        }

        mutating func want(_ chunks: Range<Int>, _ rank: FetchRank = .background) {
            let keys = chunks.map { ChunkKey(blob, $0) }
            if rank == .demand { for key in keys { send(.miss(key)) } } else { send(.want(keys, rank, repair: false)) }
            send(.located(keys.map { LocatedChunk($0, [source]) }))
        }

        /// The open requests answer after `latency`, and stream at `rate` in all for `time`.
        mutating func stream(latency: Int, rate: Double, time: Int = 10, lag: Int = 0) {
            let first = now + .milliseconds(latency)
            now = first + .milliseconds(time)
            let bytes = Int(rate * Double(time) / 1000) / open.count
            let samples = open.map { RangeSample(id: $0.id, firstByte: first, bytes: bytes, lag: .milliseconds(lag)) }
            send(.progress(samples))
        }

        mutating func finish() {
            for plan in exchange(&open, with: []) {
                for chunk in plan.chunks { send(.filled(ChunkKey(blob, chunk), .resident, errno: 0)) }
                send(.rangeEnded(id: plan.id, delivered: plan.chunks.count, failure: nil))
            }
        }

        /// Lets requests show the link, one after the other.
        mutating func measure(latency: Int, rate: Double, lag: Int = 0, times: Int = 1) {
            for _ in 0..<times {
                want(8191..<8192)
                stream(latency: latency, rate: rate, lag: lag)
                finish()
            }
        }

        /// Lets another node ask this one to fetch a chunk.
        mutating func share() {
            want(8190..<8191, .relayed)
            finish()
        }
    }

    @Test func limitedConnectionsReachTheMaximumInTwoRoundTrips() {
        var rig = Rig()
        rig.want(0..<4096)
        var counts = [rig.open.count]
        for _ in 0..<2 {
            // Earlier requests are counted as if they had begun again, which leaves their average rate as it is.
            rig.stream(latency: 50, rate: 90e6 * Double(rig.open.count))
            counts.append(rig.open.count)
        }
        #expect(counts == [3, 19, 64])
        #expect(rig.open.map(\.stored.count).reduce(0, +) <= 512 << 20)
    }

    @Test(arguments: [(1, 25e6, 3), (50, 2.5e6, 3), (50, 125e6, 11)])
    func aFullLinkStopsTheGrowth(latency: Int, rate: Double, requests: Int) {
        var rig = Rig()
        rig.want(0..<4096)
        for round in 0..<10 {
            // Later requests wait behind this node's own data.
            rig.stream(latency: round == 0 ? latency : latency + 100, rate: rate, time: 100)
            rig.finish()
        }
        #expect(rig.open.count == requests && rig.open.allSatisfy { $0.stored.count == 4 << 20 })
        #expect(rig.estimate.latency == .milliseconds(latency))
    }

    @Test func theEstimateFollowsALinkThatGetsWorse() {
        var rig = Rig()
        rig.measure(latency: 5, rate: 1e9)
        for _ in 0..<30 {
            rig.want(0..<1)
            rig.stream(latency: 40, rate: 5e6, time: 100)
            rig.finish()
        }
        #expect(rig.estimate.latency > .milliseconds(38) && rig.estimate.bandwidth < 100e6)
    }

    @Test func jitterDoesNotMakeANearSourceDistant() {
        var rig = Rig()
        for latency in [7, 6, 14, 6, 5, 9, 6, 14, 16, 12, 22, 18, 15, 14, 13, 19, 6, 14, 15, 17, 16, 15, 18] {
            rig.measure(latency: latency, rate: 125e6)
            #expect(!rig.estimate.isFar)
        }
    }

    @Test(arguments: [false, true])
    func aLatencyIsDistanceOnceItHasRepeated(isShared: Bool) {
        var rig = Rig()
        if isShared { rig.share() }
        rig.measure(latency: 50, rate: 125e6, times: 3)
        #expect(!rig.estimate.isFar && rig.estimate.requests == 11)
        rig.measure(latency: 53, rate: 125e6)
        #expect(rig.estimate.isFar && rig.estimate.distance == .milliseconds(50))
        rig.measure(latency: 3, rate: 125e6)
        #expect(!rig.estimate.isFar)
    }

    @Test func requestsThatWaitedTogetherCountOnce() {
        var rig = Rig()
        for chunk in 0..<8 { rig.want(chunk * 10..<chunk * 10 + 1, .demand) }
        rig.stream(latency: 80, rate: 125e6)
        #expect(rig.open.count == 8 && !rig.estimate.isFar)
    }

    @Test(arguments: ["object store", "other nodes", "busy CPU", "peer"])
    func unevenResponsesAreDistanceOnlyIfNoQueueExplainsThem(cause: String) throws {
        var rig = Rig()
        if cause == "other nodes" { rig.share() }
        if cause == "peer" { rig.source = .peer(try #require(NodeName("a")), fetch: false) }
        var verdicts: [Bool] = []
        for latency in [90, 45, 30, 120, 60, 38, 75, 52, 41, 150, 33, 64] {
            rig.measure(latency: latency, rate: 125e6, lag: cause == "busy CPU" ? 10 : 0)
            verdicts.append(rig.estimate.isFar)
        }
        #expect(verdicts.firstIndex(of: true) == (cause == "object store" ? 7 : nil))
    }

    @Test func theShortestWaitInALongQueueIsNotDistance() {
        var rig = Rig()
        for latency in [90, 45, 21, 160, 60, 28, 75, 112] { rig.measure(latency: latency, rate: 125e6) }
        #expect(!rig.estimate.isFar)
    }

    @Test func aBurstOfLoadDoesNotMakeANearSourceDistant() {
        var rig = Rig()
        for latency in [3, 4, 3, 3, 70, 45, 110, 38, 90, 55] {
            rig.measure(latency: latency, rate: 125e6)
            #expect(!rig.estimate.isFar)
        }
    }

    @Test(arguments: [(15, 0), (50, 11)])
    func aClusterGuessesOnlyForAClearlyDistantRegistry(latency: Int, chunks: Int) throws {
        var rig = Rig()
        rig.measure(latency: latency, rate: 125e6, times: 4)
        #expect(rig.scheduler.roundTrip(for: rig.blob) != .negligible)
        rig.source = .peer(try #require(NodeName("a")), fetch: true)
        rig.want(0..<1)
        #expect(rig.scheduler.roundTrip(for: rig.blob).chunks == chunks)
    }

    @Test func smallReadsFromADistantRegistryBringNeighborsUntilItsBandwidthIsKnown() {
        var rig = Rig()
        rig.measure(latency: 20, rate: 5e6, times: 4)
        #expect(rig.scheduler.roundTrip(for: rig.blob) == .negligible)
        #expect(rig.scheduler.roundTrip(aroundMissIn: rig.blob).chunks == 1)
        var (fast, slow) = (rig, rig)
        fast.measure(latency: 20, rate: 125e6)
        #expect(fast.scheduler.roundTrip(aroundMissIn: rig.blob).chunks == 4)
        slow.want(0..<2)
        slow.stream(latency: 20, rate: 12e6, time: 80)
        #expect(slow.scheduler.roundTrip(aroundMissIn: rig.blob) == .negligible)
    }

    @Test func smallReadsFromANearRegistryBringNoNeighbors() {
        var rig = Rig()
        rig.measure(latency: 5, rate: 5e6, times: 8)
        #expect(rig.scheduler.roundTrip(aroundMissIn: rig.blob) == .negligible)
    }

    @Test func aNearbyCacheThatMissesIsDistant() {
        var rig = Rig()
        for latency in [5, 7, 65, 60, 80, 62, 70, 60, 75, 66] { rig.measure(latency: latency, rate: 125e6) }
        #expect(rig.estimate.isFar && rig.estimate.latency == .milliseconds(60))
    }

    @Test(arguments: [(12, 25e6, false), (19, 25e6, false), (10, 125e6, true), (50, 25e6, true)])
    func aShapersBurstDoesNotMakeASlowNearLinkDistant(latency: Int, rate: Double, isFar: Bool) {
        var rig = Rig()
        // 256 KiB arrive at once, within the first sample of 10 ms.
        rig.measure(latency: latency, rate: rate + Double(256 << 10) / 0.01, times: 4)
        #expect(rig.estimate.isFar == isFar)
    }

    @Test func shortRequestsDoNotLowerTheBandwidth() {
        var rig = Rig()
        rig.measure(latency: 50, rate: 125e6)
        for _ in 0..<50 { rig.measure(latency: 50, rate: 1e6) }
        #expect(rig.estimate.bandwidthDelayBytes == 6_250_000)
    }

    @Test func aShortSpanIsSplitAmongConnections() {
        var rig = Rig()
        rig.measure(latency: 50, rate: 4e9)
        #expect(rig.estimate.requestBytes == 8 << 20)
        rig.want(0..<64)
        #expect(rig.open.map(\.chunks.count) == [8, 8, 8, 8, 8, 8, 8, 8])
    }

    @Test func anArchiveIsCutOnlyWhereItCanBeEntered() throws {
        var rig = Rig()
        let groups = (0..<4).map {
            BlobLayout.Group(
                chunks: $0 * 20..<$0 * 20 + 20, stored: UInt64($0 * 6) << 20..<UInt64($0 * 6 + 6) << 20,
                stops: [.init(chunk: $0 * 20 + 10, stored: UInt64($0 * 6 + 3) << 20)])
        }
        rig.scheduler.register(rig.blob, try #require(BlobLayout(Blobs.index(chunks: 80) { $0 }, archive: groups)))
        rig.want(0..<80)
        #expect(rig.open.map(\.chunks) == [0..<20, 20..<40, 40..<60])
    }

    @Test func theLimitsOfTheNodeAndOfTheOperatorHold() {
        for (change, requests) in [
            ({ $0.maxRanges = 16 }, 16), ({ $0.maxRegistryRanges = 4 }, 4), ({ $0.adapts = false }, 3),
        ] as [((inout FetchLimits) -> Void, Int)] {
            var rig = Rig(change)
            rig.measure(latency: 50, rate: 1e10)
            rig.want(0..<4096)
            #expect(rig.open.count == requests)
        }
    }

    @Test func aSecondRegistryKeepsItsFirstPlacesWhenTheNodeIsFull() {
        var rig = Rig()
        rig.measure(latency: 50, rate: 1e10)
        rig.want(0..<2048)
        rig.source = .registry(Origin(registry: 1, repository: 1))
        rig.want(4096..<8000)
        rig.stream(latency: 50, rate: 1e10)
        #expect(rig.open.count == 64 + 3)
    }

    @Test func readersHavePlacesBesideAFullWindow() {
        var rig = Rig()
        rig.measure(latency: 50, rate: 1e10)
        rig.want(0..<4096)
        for thread in 0..<16 { rig.want(5000 + thread * 100..<5001 + thread * 100, .demand) }
        #expect(rig.open.count { $0.rank == .demand } == 16 && rig.open.count == 64 + 16)
    }

    @Test(arguments: [(1, 0), (50, 5)])
    func backgroundWorkGoesOnBesideAReaderOnlyOnADistantLink(latency: Int, requests: Int) {
        var rig = Rig()
        rig.measure(latency: latency, rate: 125e6, times: 4)
        rig.want(5000..<5001, .demand)
        rig.want(0..<4096)
        #expect(rig.open.count { $0.rank == .background && !$0.yieldsToReaders } == requests)
        #expect(rig.open.count == requests + 1 && rig.scheduler.pausesBackground(of: rig.blob) == (requests == 0))
    }

    @Test func throttlingHalvesTheRequestsOncePerRoundAndPasses() {
        var rig = Rig()
        rig.measure(latency: 50, rate: 1e10)
        rig.want(0..<8000)
        var counts = [rig.open.count]
        for _ in 0..<7 {
            rig.now += .milliseconds(10)
            for plan in rig.open { rig.send(.throttled(range: plan.id)) }
            rig.now += .milliseconds(10)
            rig.finish()
            counts.append(rig.open.count)
        }
        #expect(counts == [64, 32, 16, 8, 4, 2, 1, 1])
        rig.want(8100..<8101, .demand)
        #expect(rig.open.last?.rank == .demand)
        rig.now += .seconds(13)
        rig.send(.tick)
        #expect(rig.open.count { $0.rank == .background } > 60)
    }

    @Test(arguments: [(25e6, 4), (2e9, 10)])
    func aPeerGetsAsManyRequestsAsItsRateCallsFor(rate: Double, requests: Int) throws {
        var rig = Rig()
        rig.source = .peer(try #require(NodeName("a")), fetch: false)
        rig.measure(latency: 1, rate: rate)
        rig.want(0..<4096)
        #expect(rig.open.count == requests && rig.estimate.latency == .milliseconds(1))
    }

    /// One node with a wide window makes the whole cluster request it from the registry.
    @Test func aPeerThatWaitedForItsOwnDownloadDoesNotWidenReadAhead() throws {
        var rig = Rig()
        let peer = try #require(NodeName("a"))
        rig.source = .peer(peer, fetch: false)
        rig.measure(latency: 700, rate: 1e9, times: 4)
        #expect(rig.estimate.isFar)
        #expect(16 * rig.estimate.bandwidthDelayBytes <= ReadAheadDetector.Limits().maxWindowBytes)
        rig.source = .peer(peer, fetch: true)
        rig.want(0..<1)
        #expect(!rig.estimate.isFar)
    }

    @Test func aFullPeerHoldsUpNoOtherAndKeepsItsOrder() throws {
        var rig = Rig()
        let (slow, fast) = (try #require(NodeName("slow")), try #require(NodeName("fast")))
        rig.source = .peer(slow, fetch: false)
        rig.want(0..<80, .readAhead)
        rig.source = .peer(fast, fetch: false)
        rig.want(100..<116)
        #expect(rig.open.map(\.chunks.lowerBound) == [0, 8, 16, 24, 100, 108])
        rig.finish()
        #expect(rig.open.map(\.chunks.lowerBound) == [32, 40, 48, 56])
        rig.finish()
        rig.finish()
        #expect(rig.scheduler.isIdle)
    }

    @Test func chunksQueuedForTheRegistryAreLocatedAgainWhenAnotherNodeAppears() {
        var rig = Rig()
        rig.want(0..<30)
        func located(at milliseconds: Int, by chunk: Int) -> [Int] {
            rig.scheduler.handle(
                .want([ChunkKey(rig.blob, chunk)], .relayed, repair: false), now: .milliseconds(milliseconds)
            ).compactMap { if case .locate(let key) = $0 { key.chunk } else { nil } }
        }
        #expect(located(at: 100, by: 1000).sorted() == Array(24..<30) + [1000])
        rig.send(.located((24..<30).map { LocatedChunk(ChunkKey(rig.blob, $0), [.registry]) }))
        #expect(located(at: 101, by: 1001) == [1001])
    }

    @Test func theLatencyRecoversFromASampleOfZero() {
        var rig = Rig()
        rig.measure(latency: 0, rate: 125e6)
        for _ in 0..<300 { rig.measure(latency: 50, rate: 125e6) }
        #expect(rig.estimate.isFar && rig.estimate.latency <= .milliseconds(50))
    }

    @Test func aDownloadLimitBoundsTheEstimate() {
        var rig = Rig()
        rig.measure(latency: 50, rate: 1e9, times: 4)
        rig.scheduler.setRates(DownloadLimits(registry: 2 << 20))
        #expect(rig.estimate.bandwidth == Double(2 << 20) && !rig.estimate.isFar)
    }
}
