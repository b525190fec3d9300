import ChunkCore
import FetchScheduling
import Testing

/// Chunks of access traces: fetched after chunks that readers wait for, and before all other chunks.
@Suite struct ReplayTests {
    private let blob = BlobID(1)
    private func key(_ chunk: Int) -> ChunkKey { ChunkKey(blob, chunk) }

    private func scheduler(_ limits: FetchLimits = FetchLimits()) -> FetchScheduler {
        var scheduler = FetchScheduler(limits: limits, seed: 1)
        scheduler.register(blob, Blobs.layout(chunks: 256))
        return scheduler
    }

    private func plans(_ directives: [FetchScheduler.Directive]) -> [RangePlan] {
        directives.compactMap { if case .fetch(let plan) = $0 { plan } else { nil } }
    }

    private func want(_ scheduler: inout FetchScheduler, _ chunks: Range<Int>, _ rank: FetchRank) -> [RangePlan] {
        let event: FetchScheduler.Event =
            rank == .demand ? .miss(key(chunks.lowerBound)) : .want(chunks.map(key), rank, repair: false)
        let out = scheduler.handle(event, now: .zero)
        return plans(out + scheduler.handle(.located(chunks.map { LocatedChunk(key($0), [.registry]) }), now: .zero))
    }

    private func end(_ scheduler: inout FetchScheduler, _ plan: RangePlan) -> [RangePlan] {
        var out: [FetchScheduler.Directive] = []
        for chunk in plan.chunks { out += scheduler.handle(.filled(key(chunk), .resident, errno: 0), now: .zero) }
        return plans(
            out + scheduler.handle(.rangeEnded(id: plan.id, delivered: plan.chunks.count, failure: nil), now: .zero))
    }

    @Test func aTraceComesBehindReadAheadAndBeforeHydration() throws {
        var limits = FetchLimits()
        limits.speculativeRanges = 1
        limits.traceRanges = 0
        var scheduler = scheduler(limits)
        let first = try #require(want(&scheduler, 0..<1, .background).first)
        #expect(want(&scheduler, 10..<12, .background).isEmpty)
        #expect(want(&scheduler, 20..<22, .replay).isEmpty)
        #expect(want(&scheduler, 30..<32, .readAhead).isEmpty)
        #expect(scheduler.pendingReplay == 2 && scheduler.pendingSpeculative == 7)
        let second = try #require(end(&scheduler, first).first)
        #expect(second.chunks == 30..<32)
        let third = try #require(end(&scheduler, second).first)
        #expect(third.chunks == 20..<22 && third.rank == .replay)
        #expect(end(&scheduler, third).map(\.chunks) == [10..<12])
    }

    /// Requests every other chunk, so that each needs a range of its own.
    private func replay(
        _ scheduler: inout FetchScheduler, from source: FetchSource = .registry, at now: Duration = .zero
    ) -> [RangePlan] {
        let keys = stride(from: 0, to: 96, by: 2).map(key)
        let out = scheduler.handle(.want(keys, .replay, repair: false), now: now)
        return plans(out + scheduler.handle(.located(keys.map { LocatedChunk($0, [source]) }), now: now))
    }

    @Test(arguments: [false, true]) func shortRangesAreRequestedAtOnce(isReaderBlocked: Bool) {
        var scheduler = scheduler()
        if isReaderBlocked { _ = want(&scheduler, 200..<201, .demand) }
        let trace = replay(&scheduler)
        #expect(trace.map(\.chunks.lowerBound) == Array(stride(from: 0, to: 32, by: 2)))
        #expect(end(&scheduler, trace[5]).map(\.chunks) == [32..<33])
    }

    @Test func aPeerGetsAsManyAsItServes() throws {
        var scheduler = scheduler()
        let peer = FetchSource.peer(try #require(NodeName("a")), fetch: false)
        #expect(replay(&scheduler, from: peer).count == FetchLimits().maxPeerRanges)
    }

    @Test func readAheadWaitsOnlyForTheUsualSlots() {
        var scheduler = scheduler()
        let trace = replay(&scheduler)
        #expect(want(&scheduler, 200..<202, .readAhead).isEmpty)
        #expect(end(&scheduler, trace[0]).map(\.rank) == [.readAhead, .replay])
    }

    /// The bytes per second of the link, and the ranges of 512 KiB that it gets.
    @Test(arguments: [(2_000_000, 3), (25_000_000, 5), (200_000_000, 16)])
    func aSlowLinkGetsFewer(rate: Int, expected: Int) throws {
        var scheduler = scheduler()
        let first = try #require(want(&scheduler, 200..<208, .readAhead).first)
        for step in 1...20 {
            let sample = RangeSample(id: first.id, firstByte: .zero, bytes: rate * step / 4)
            _ = scheduler.handle(.progress([sample]), now: .milliseconds(250 * step))
        }
        _ = end(&scheduler, first)
        #expect(replay(&scheduler, at: .seconds(5)).count == expected)
    }

    @Test func aRegistryThatThrottlesOrIsLimitedGetsNoMore() throws {
        var limits = FetchLimits()
        limits.maxRegistryRanges = 4
        var limited = scheduler(limits)
        #expect(replay(&limited).count == 4)

        var scheduler = scheduler()
        let trace = replay(&scheduler)
        _ = scheduler.handle(.throttled(range: trace[0].id), now: .zero)
        #expect(trace.prefix(9).map { end(&scheduler, $0).count } == [0, 0, 0, 0, 0, 0, 0, 0, 1])
    }

    @Test func itsRangesAreShort() {
        var scheduler = scheduler(.longRanges)
        #expect(want(&scheduler, 0..<64, .replay).map(\.chunks.count) == [16, 16, 16])
    }

    @Test func besideABlockedReaderOneRangeOfItIsUnderWay() throws {
        var scheduler = scheduler(.longRanges)
        let trace = want(&scheduler, 0..<96, .replay)
        #expect(trace.count == 3)
        let reader = try #require(want(&scheduler, 200..<201, .demand).first)
        // Running ranges continue. Only the last of the three has a successor while the reader waits.
        #expect(end(&scheduler, trace[0]).isEmpty)
        #expect(end(&scheduler, trace[1]).isEmpty)
        let next = end(&scheduler, trace[2])
        #expect(next.map(\.chunks) == [48..<64])
        #expect(end(&scheduler, reader).map(\.chunks) == [64..<80, 80..<96])
    }

    @Test func aReaderOfAQueuedChunkOfItIsServedAtOnce() {
        var scheduler = scheduler()
        _ = want(&scheduler, 0..<96, .replay)
        let own = plans(scheduler.handle(.miss(key(90)), now: .zero))
        #expect(own.first?.chunks.lowerBound == 90 && own.first?.rank == .demand)
        #expect(scheduler.pendingDemand == 1 && scheduler.pendingReplay == 95)
    }

    @Test func itCountsAgainstTheLimitOfWhatNobodyWaitsFor() {
        var scheduler = scheduler()
        scheduler.setRates(DownloadLimits(prefetch: 1 << 20))
        let first = want(&scheduler, 0..<64, .replay)
        #expect(first.count == 1 && first.first?.chunks.count == 1, "half a second's worth, one chunk")
        #expect(scheduler.nextDeadline != nil)
        #expect(want(&scheduler, 100..<101, .readAhead).count == 1)
    }
}
