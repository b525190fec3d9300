import ChunkCore
import FetchScheduling
import Gossip
import Testing

/// A reader's chunk, with sources that answer at once and a clock that jumps from timer to timer.
private struct Outage {
    enum Answer { case bytes, wrongBytes, failure(FetchFailure) }

    static let key: ChunkKey = ChunkKey(BlobID(1), 0)
    var scheduler: FetchScheduler
    var now: Duration = .zero
    var requests: [(source: FetchSource, at: Duration)] = []
    var failure: FetchScheduler.FailureReason?

    init(repositories: Int = 1, expectsSuccessor: Bool = false) {
        var limits: FetchLimits = FetchLimits()
        limits.expectsSuccessor = expectsSuccessor
        limits.outage = FetchLimits.Outage(deadline: .seconds(600), gateDeadline: .seconds(30))
        scheduler = FetchScheduler(limits: limits)
        scheduler.register(
            Self.key.blob, Blobs.layout(chunks: 4),
            from: (1...repositories).map { BlobOrigin(Origin(registry: 0, repository: $0)) })
    }

    /// Runs until the chunk is finished, and returns whether it is resident.
    mutating func run(
        _ first: FetchScheduler.Event = .miss(Outage.key),
        locate: (Duration) -> LocatedChunk = { _ in LocatedChunk(Outage.key, [.registry]) },
        answer: (FetchSource, Duration) -> Answer
    ) throws -> Bool {
        var events: [FetchScheduler.Event] = [first]
        for _ in 0..<100_000 {
            if events.isEmpty {
                now = max(now, try #require(scheduler.nextDeadline))
                events = [.tick]
            }
            for directive in scheduler.handle(events.removeFirst(), now: now) {
                switch directive {
                case .locate: events.append(.located([locate(now)]))
                case .fail(_, _, let reason): failure = reason
                case .finished(_, _, let resident, _): return resident
                case .fetch(let plan):
                    requests.append((plan.source, now))
                    events += Self.events(answer(plan.source, now), plan)
                default: break
                }
            }
        }
        Issue.record("the chunk is never finished")
        return false
    }

    private static func events(_ answer: Answer, _ plan: RangePlan) -> [FetchScheduler.Event] {
        let ended: FetchScheduler.Event = .rangeEnded(id: plan.id, delivered: 1, failure: nil)
        return switch answer {
        case .bytes: [ended, .filled(key, .resident, errno: 0, from: plan.source)]
        case .wrongBytes: [ended, .filled(key, .mismatch, errno: 0, from: plan.source)]
        case .failure(let failure): [.rangeEnded(id: plan.id, delivered: 0, failure: failure)]
        }
    }

    var losses: [Loss] { scheduler.lost(now: now).map(\.loss) }
}

@Suite("Reads through outages") struct OutageTests {
    private let down: Outage.Answer = .failure(.transient(retryAfter: nil))

    @Test(
        arguments: [(FetchFailure.denied, true), (.permanent, true), (.transient(retryAfter: nil), false)],
        [false, true])
    func aBlobIsRefusedOnlyIfNoSourceIsLeft(second: (FetchFailure, Bool), expectsPeer: Bool) throws {
        var outage = Outage(repositories: 2)
        let isResident = try outage.run(
            .want([Outage.key], .background, repair: false),
            locate: { _ in LocatedChunk(Outage.key, [.registry], expectsPeer: expectsPeer) },
            answer: { source, _ in .failure(source.origin?.repository == 1 ? .denied : second.0) })
        #expect(!isResident && outage.scheduler.refused == (second.1 && !expectsPeer ? [Outage.key] : []))
        #expect(try outage.run { _, _ in .bytes })
        #expect(outage.scheduler.refused == [])
    }

    @Test func aReaderWaitsForARegistryThatComesBack() throws {
        var outage: Outage = Outage()
        let isResident: Bool = try outage.run { _, now in now < .seconds(590) ? down : .bytes }
        #expect(isResident && outage.failure == nil && outage.now < .seconds(595))
        #expect(outage.requests.count < 220, "about one request in three seconds")
    }

    @Test func anotherImagesRepositoryIsOnlyAFallbackEvenIfItWasUsedLast() throws {
        var outage: Outage = Outage()
        let (other, own) = (Origin(registry: 0, repository: 1), Origin(registry: 0, repository: 2))
        outage.now = .seconds(1)
        _ = try outage.run { _, _ in .bytes }
        outage.scheduler.register(
            Outage.key.blob, Blobs.layout(chunks: 4), from: [BlobOrigin(own), BlobOrigin(other, isProven: false)])
        outage.requests = []
        let isResident: Bool = try outage.run { source, _ in source.origin == own ? .failure(.permanent) : .bytes }
        #expect(isResident && outage.requests.map(\.source.origin) == [own, other])
    }

    @Test func theWaitEndsAtTheOutageDeadline() throws {
        var outage: Outage = Outage()
        let isResident: Bool = try outage.run { _, _ in down }
        #expect(!isResident && outage.failure == .deadline && outage.now == .seconds(600))
    }

    @Test func aRefusedReaderWaitsForTheNextAgent() throws {
        var outage = Outage(expectsSuccessor: true)
        _ = try outage.run { _, _ in .failure(.permanent) }
        #expect(outage.failure == .deadline && outage.now == .seconds(600))
    }

    @Test func aThrottledMinuteCostsOneRequest() throws {
        var outage: Outage = Outage()
        _ = try outage.run { _, now in now < .seconds(60) ? .failure(.transient(retryAfter: .seconds(60))) : .bytes }
        #expect(outage.requests.map(\.at) == [.zero, .seconds(60)] && outage.failure == nil)
    }

    @Test func aRefusalFailsAtOnceAndIsALossUntilTheRegistryHasTheBlobAgain() throws {
        var outage: Outage = Outage()
        _ = try outage.run { _, _ in .failure(.permanent) }
        #expect(outage.failure == .refused && outage.now == .zero && outage.losses == [.refused])
        let isResident: Bool = try outage.run { _, _ in .bytes }
        #expect(isResident && outage.losses.isEmpty)
    }

    @Test func peersThatLackTheChunkDelayARefusalOnlyBriefly() throws {
        var outage: Outage = Outage()
        let peer: FetchSource = .peer(try #require(NodeName("peer")), fetch: false)
        _ = try outage.run(locate: { _ in LocatedChunk(Outage.key, [.registry, peer]) }) { source, _ in
            source == peer ? down : .failure(.permanent)
        }
        #expect(outage.failure == .refused && outage.now < .seconds(2))
        #expect(outage.requests.contains { $0.source == peer })
    }

    @Test(arguments: [false, true]) func aRestartingPeerIsAwaitedWhenTheRegistryIsOfNoUse(isRotten: Bool) throws {
        var outage: Outage = Outage()
        let peer: FetchSource = .peer(try #require(NodeName("peer")), fetch: false)
        let isResident: Bool = try outage.run(
            locate: {
                LocatedChunk(Outage.key, $0 < .seconds(90) ? [.registry] : [peer, .registry], expectsPeer: true)
            },
            answer: { source, _ in source == peer ? .bytes : isRotten ? .wrongBytes : .failure(.permanent) })
        #expect(isResident && outage.failure == nil && outage.now < .seconds(95) && outage.requests.count < 50)
        #expect(outage.scheduler.quarantined.isEmpty != isRotten, "a peer's bytes do not clear the registry")
        _ = outage.scheduler.handle(.tick, now: outage.now + .seconds(60))
        #expect(outage.scheduler.quarantined.isEmpty)
    }

    @Test(arguments: [false, true]) func theWaitEndsWhenThePeerIsNoLongerExpected(isRotten: Bool) throws {
        var outage: Outage = Outage()
        _ = try outage.run(
            locate: { LocatedChunk(Outage.key, [.registry], expectsPeer: $0 < .seconds(120)) },
            answer: { _, _ in isRotten ? .wrongBytes : .failure(.permanent) })
        #expect(outage.failure != nil && outage.now >= .seconds(120) && outage.now < .seconds(125))
    }

    @Test func theLastOfManyRepositoriesIsAsked() throws {
        var outage: Outage = Outage(repositories: 20)
        let isResident: Bool = try outage.run { source, _ in
            source.origin?.repository == 20 ? .bytes : .failure(.permanent)
        }
        #expect(isResident && outage.requests.count == 20)
    }

    @Test func anOutageCountsAsALossAfterTenMinutes() throws {
        var outage: Outage = Outage()
        for (start, expected) in [(0, []), (500, []), (610, [.unavailable])] as [(Int, [Loss])] {
            outage.now = .seconds(start)
            _ = try outage.run(.want([Outage.key], .background, repair: false)) { _, _ in down }
            #expect(outage.losses == expected)
        }
    }
}

@Suite("Peers that pause or restart") struct PeerOutageTests {
    private let blob: WireID
    private let peer: NodeName
    private var selector: PeerSelector
    private var index: ContentIndex = ContentIndex()

    init() throws {
        blob = try #require(WireID(rawBytes: [UInt8](repeating: 1, count: 32)))
        peer = try #require(NodeName("peer"))
        selector = PeerSelector(own: try #require(NodeName("own")))
        index.setMember(peer, zone: "", boot: 1, now: .zero)
        _ = index.apply(peer, blob, boot: 1, version: 1, ContentRecord(.complete), now: .zero)
    }

    private mutating func end(_ outcome: PeerSelector.Outcome, at seconds: Double) {
        selector.noteEnded(peer, bytes: 1, of: blob, segment: 0, fetch: false, outcome, now: .seconds(seconds))
    }

    private mutating func plan(at seconds: Double) -> PeerSelector.Plan {
        selector.plan([(0, .demand)], of: blob, layout: Blobs.layout(chunks: 4), index: index, now: .seconds(seconds))[
            0]
    }

    @Test mutating func requestsThatStallTogetherAreOneIncident() {
        for number in 0..<8 { end(.stalled, at: 1.5 + Double(number) / 8) }
        #expect(!selector.isUsable(peer, now: .seconds(11)) && selector.isUsable(peer, now: .seconds(11.5)))
        end(.stalled, at: 12)
        #expect(selector.status(of: peer, now: .seconds(12))?.backOff == .seconds(20))
    }

    @Test mutating func refusedConnectionsDoNotMultiplyTheBackOffOfAStall() {
        for second in [0, 0.5, 1.5, 3] { end(.failed, at: second) }
        end(.stalled, at: 6)
        #expect(selector.status(of: peer, now: .seconds(6))?.backOff == .seconds(10))
    }

    @Test mutating func aPeerInBackOffIsTheLastResortAndIsTrustedAgainWhenItDelivers() {
        end(.stalled, at: 0)
        let during: PeerSelector.Plan = plan(at: 1)
        #expect(during.sources.isEmpty && during.lastResort == [.peer(peer, fetch: false)] && during.expectsPeer)
        end(.served(bytes: 1, firstByte: .milliseconds(1), elapsed: .milliseconds(2)), at: 2)
        let after: PeerSelector.Plan = plan(at: 2)
        #expect(after.sources == [.peer(peer, fetch: false)])
    }

    @Test(arguments: 0..<3) mutating func aPeerThatLiedRefusedOrLacksTheChunkIsNotAwaited(kind: Int) {
        if kind == 0 { selector.quarantine(peer, reason: "wrong_bytes", now: .zero) }
        if kind > 0 { end(kind == 1 ? .refused : .absent, at: 0) }
        let found: PeerSelector.Plan = plan(at: 0.1)
        #expect(found.lastResort.isEmpty && !found.expectsPeer)
    }

    @Test mutating func aStaleRecordDoesNotKeepAReaderWaiting() {
        end(.absent, at: 0)
        let found: PeerSelector.Plan = plan(at: 3)
        #expect(!found.expectsPeer)
    }

    @Test mutating func aPeerThatRestartedIsExpectedBackForAWhile() {
        index.setMember(peer, zone: "", boot: 2, now: .zero)
        selector.noteDeparted(peer, with: index.takeRecords(beforeRestartOf: peer), now: .zero)
        let (soon, late): (PeerSelector.Plan, PeerSelector.Plan) = (plan(at: 119), plan(at: 121))
        #expect(soon.expectsPeer && soon.sources.isEmpty && !late.expectsPeer)
    }
}
