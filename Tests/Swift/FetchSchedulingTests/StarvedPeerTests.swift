import ChunkCore
import FetchScheduling
import Gossip
import Testing

/// Each test runs with and without the peer's report, which must be all that makes the difference.
@Suite("The only supplier is short of CPU time") struct StarvedPeerTests {
    private let blob: WireID
    private let peer: NodeName
    private let layout = Blobs.layout(chunks: 64)
    private var selector: PeerSelector
    private var index = ContentIndex()

    /// This node is the root of the first segment's tree.
    init() throws {
        let (blob, peer) = (
            try #require(WireID(rawBytes: [UInt8](repeating: 1, count: 32))), try #require(NodeName("peer"))
        )
        (self.blob, self.peer) = (blob, peer)
        index.setMember(peer, zone: "", boot: 1, now: .zero)
        _ = index.apply(peer, blob, boot: 1, version: 1, ContentRecord(.complete), now: .zero)
        let own = (0..<100).compactMap { NodeName("own-\($0)") }.first {
            ContentIndex.mayAsk(peer, $0, blob, segment: 0)
        }
        selector = PeerSelector(own: try #require(own))
    }

    private mutating func end(_ outcome: PeerSelector.Outcome, at second: Double) {
        selector.noteEnded(peer, bytes: 1, of: blob, segment: 0, fetch: false, outcome, now: .seconds(second))
    }

    private mutating func plan(at second: Double) -> PeerSelector.Plan {
        selector.plan([(0, .demand)], of: blob, layout: layout, index: index, now: .seconds(second))[0]
    }

    private mutating func report(if isStarved: Bool = true, at seconds: Double...) {
        for second in seconds where isStarved { selector.noteStarved(peer, now: .seconds(second)) }
    }

    @Test mutating func theRegistryIsAskedLaterUntilTheReportExpires() {
        report(at: 1)
        let delays = [plan(at: 1), plan(at: 5.9), plan(at: 6)].map(\.hedgeAfter)
        #expect(delays == [.seconds(1), .seconds(1), .milliseconds(250)])
    }

    @Test(
        arguments: [false, true],
        [
            PeerSelector.Outcome.stalled, .cancelled(silence: .seconds(2)), .trickled(lag: .seconds(2)),
            .served(bytes: 1 << 20, firstByte: .zero, elapsed: .seconds(8)),
        ])
    mutating func slownessDoesNotCostItsPlace(isStarved: Bool, outcome: PeerSelector.Outcome) {
        report(if: isStarved, at: 9)
        end(outcome, at: 10)
        let next = plan(at: 10.1)
        #expect(next.sources == (isStarved ? [.peer(peer, fetch: false)] : []))
    }

    @Test(arguments: [
        PeerSelector.Outcome.stalled, .cancelled(silence: .seconds(4)), .trickled(lag: .seconds(4)),
        .served(bytes: 1 << 20, firstByte: .zero, elapsed: .seconds(20)),
    ])
    mutating func reportsDoNotExcuseAHangOrATrickle(outcome: PeerSelector.Outcome) {
        report(at: 0, 3, 6, 9)
        end(outcome, at: 10)
        let next = plan(at: 12)
        #expect(next.sources.isEmpty && next.again == nil)
    }

    @Test(arguments: [false, true], [PeerSelector.Outcome.peerOverloaded, .busy(retryAfter: .zero, suppliers: [])])
    mutating func aReaderWaitsWhileItIsBusy(isStarved: Bool, outcome: PeerSelector.Outcome) {
        report(if: isStarved, at: 0)
        end(outcome, at: 1)
        let next = plan(at: 1)
        #expect(next.sources.isEmpty && (next.again != nil) == isStarved)
    }

    @Test mutating func theWaitForItEnds() {
        var second = 0.0
        while second < 60 {
            report(at: second)
            end(.busy(retryAfter: .zero, suppliers: []), at: second)
            guard let again = plan(at: second).again else { break }
            second += again / .seconds(1) + 0.001
        }
        #expect((8...10).contains(second))
    }

    @Test(arguments: [false, true]) mutating func itHasLongerForADocument(isStarved: Bool) {
        report(if: isStarved, at: 0)
        var search = PeerSearch(.document, .first, in: blob, within: PeerSearch.documentTime)
        var timeout: Duration?
        if case .ask(let request) = search.next(selector, index, now: .zero) { timeout = request.timeout }
        #expect(timeout == (isStarved ? PeerSearch.documentTime : .milliseconds(1500)))
    }

    @Test(arguments: [(false, 1e6, true), (true, 1e6, false), (true, 3e5, true)])
    mutating func readersLeaveItOnlyAtAMuchLowerRate(isStarved: Bool, rate: Double, leaves: Bool) throws {
        report(if: isStarved, at: 0)
        let key = ChunkKey(BlobID(1), 0)
        var scheduler = FetchScheduler(seed: 1)
        scheduler.register(key.blob, layout)
        _ = scheduler.handle(.want([key], .readAhead, repair: false), now: .zero)
        let located = plan(at: 0).located(key)
        var out = scheduler.handle(.located([located]), now: .zero)
        let ids: [UInt64] = out.compactMap { if case .fetch(let range) = $0 { range.id } else { nil } }
        let id = try #require(ids.first)
        for tenth in 1...40 {
            let sample = RangeSample(id: id, firstByte: .zero, bytes: Int(rate) * tenth / 10)
            out += scheduler.handle(.progress([sample]), now: .milliseconds(100 * tenth))
        }
        #expect(out.contains(.cancel(range: id)) == leaves)
    }
}
