import ChunkCore
import FetchScheduling
import Testing

@Suite struct SlowPeerTests {
    private let blob = BlobID(1)

    struct Case: Sendable {
        var peerRate = 1e6
        /// Nil if the registry was never used.
        var registryRate: Double?
        var rank = FetchRank.readAhead
        var downloaders = 0
        var isParent = false
        var compression = 1
        /// The time of an earlier request to a parent.
        var askedParentAt: Double?
        let leaves: Bool
    }

    private func plans(_ directives: [FetchScheduler.Directive]) -> [RangePlan] {
        directives.compactMap { if case .fetch(let plan) = $0 { plan } else { nil } }
    }

    /// Reports that a range streams at a rate for some seconds.
    private func stream(
        _ plan: RangePlan, rate: Double, compression: Int = 1, from start: Double, seconds: Double,
        _ scheduler: inout FetchScheduler
    ) -> [FetchScheduler.Directive] {
        stride(from: 0.1, through: seconds, by: 0.1).flatMap { time in
            let sent = Int(rate * time)
            let sample = RangeSample(
                id: plan.id, firstByte: .seconds(start), bytes: sent * compression, wireBytes: sent)
            return scheduler.handle(.progress([sample]), now: .seconds(start + time))
        }
    }

    @Test(arguments: [
        Case(leaves: true), Case(peerRate: 5e6, registryRate: 100e6, leaves: true), Case(peerRate: 5e6, leaves: false),
        Case(registryRate: 2e6, leaves: false), Case(peerRate: 50e6, registryRate: 1e9, leaves: false),
        Case(rank: .background, leaves: false), Case(rank: .replay, leaves: false),
        Case(downloaders: 7, leaves: false), Case(isParent: true, leaves: false), Case(compression: 8, leaves: true),
        Case(askedParentAt: 9, leaves: false), Case(askedParentAt: 0, leaves: true),
    ])
    func onlyReadersLeaveAndOnlyForAMuchFasterRegistry(_ given: Case) throws {
        let name = try #require(NodeName("peer"))
        let peer = FetchSource.peer(name, fetch: given.isParent)
        var scheduler = FetchScheduler(seed: 1)
        scheduler.register(blob, Blobs.layout(chunks: 64))
        func want(_ chunk: Int, _ rank: FetchRank, _ sources: [FetchSource], at second: Double) -> [RangePlan] {
            let key = ChunkKey(blob, chunk)
            _ = scheduler.handle(.want([key], rank, repair: false), now: .seconds(second))
            let located = LocatedChunk(key, sources, downloaders: given.downloaders)
            return plans(scheduler.handle(.located([located]), now: .seconds(second)))
        }
        if let rate = given.registryRate {
            let plan = try #require(want(63, .background, [.registry], at: 0).first)
            _ = stream(plan, rate: rate, from: 0, seconds: 8, &scheduler)
        }
        if let time = given.askedParentAt {
            let parent = FetchSource.peer(try #require(NodeName("parent")), fetch: true)
            try #require(want(62, .background, [parent, .registry], at: time).first?.source == parent)
        }
        let first = try #require(want(0, given.rank, [peer, .registry], at: 10).first)
        let out = stream(first, rate: given.peerRate, compression: given.compression, from: 10, seconds: 1, &scheduler)
        #expect(out.contains(.cancel(range: first.id)) == given.leaves)
        #expect(out.contains { if case .outrun(name, _) = $0 { true } else { false } } == given.leaves)
        #expect(want(10, given.rank, [peer, .registry], at: 11).first?.source == (given.leaves ? .registry : peer))
        guard given.leaves else { return }

        #expect(want(20, .background, [peer, .registry], at: 11).first?.source == peer)
        let joined = scheduler.handle(.miss(ChunkKey(blob, 20)), now: .seconds(12))
        #expect(joined.contains(.locate(ChunkKey(blob, 20))))
        #expect(want(30, given.rank, [peer, .registry], at: 22).first?.source == peer, "it is measured again")
    }
}
