import ChunkCore
import FetchScheduling
import Gossip
import Testing

@Suite("A complete peer that is overloaded") struct LoadedPeerTests {
    private let blob: WireID
    private let peer: NodeName
    private let layout = Blobs.layout(chunks: 64)
    private var selector: PeerSelector
    private var index = ContentIndex()

    /// The peer has served a request at time 0, and this node is the root of the first segment's tree.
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
        end(.served(bytes: 1, firstByte: .milliseconds(1), elapsed: .milliseconds(2)), at: 0)
    }

    private mutating func end(_ outcome: PeerSelector.Outcome, at milliseconds: Int) {
        selector.noteEnded(
            peer, bytes: 1, of: blob, segment: 0, fetch: false, outcome, now: .milliseconds(milliseconds))
    }

    private mutating func plan(_ rank: FetchRank, chunk: Int = 0, at milliseconds: Int) -> PeerSelector.Plan {
        selector.plan([(chunk, rank)], of: blob, layout: layout, index: index, now: .milliseconds(milliseconds))[0]
    }

    @Test mutating func readAheadWaitsWhileItIsBusyButReadersDoNot() {
        end(.busy(retryAfter: .zero, suppliers: []), at: 100)
        let (ahead, reader, later) = (plan(.readAhead, at: 110), plan(.demand, at: 110), plan(.readAhead, at: 150))
        #expect(ahead.sources.isEmpty && ahead.again == .milliseconds(40))
        #expect(reader.sources.isEmpty && reader.again == nil)
        #expect(later.sources == [.peer(peer, fetch: false)])
    }

    @Test mutating func theReaderOfAStreamWaitsTooSinceTheRegistryWouldSendAllOfIt() throws {
        end(.busy(retryAfter: .zero, suppliers: []), at: 100)
        let stream = try #require(BlobLayout(layout.index, archive: [.init(chunks: 0..<64, stored: 0..<1000)]))
        let plans = selector.plan([(0, .demand)], of: blob, layout: stream, index: index, now: .milliseconds(110))
        #expect(plans.map(\.again) == [.milliseconds(40)])
    }

    @Test mutating func theWaitForABusyPeerEnds() {
        var now = 0
        while now < 60_000 {
            end(.busy(retryAfter: .zero, suppliers: []), at: now)
            guard let again = plan(.background, at: now).again else { break }
            now += Int((again / .milliseconds(1)).rounded(.up))
        }
        #expect((2000...4000).contains(now))
    }

    @Test mutating func readAheadWaitsAfterOneFailureButNotAfterTwo() {
        end(.failed, at: 100)
        let first = plan(.readAhead, at: 100)
        #expect(first.again == .milliseconds(250))
        end(.failed, at: 350)
        let second = plan(.readAhead, at: 350)
        #expect(second.sources.isEmpty && second.again == nil)
    }

    @Test mutating func nobodyWaitsForAPeerThatLacksTheChunk() {
        end(.absent, at: 100)
        let plan = plan(.readAhead, at: 100)
        #expect(plan.sources.isEmpty && plan.again == nil)
    }

    @Test mutating func aStallAmongDeliveriesCostsOnlyItsSegment() {
        end(.stalled, at: 1000)
        let (same, other) = (plan(.readAhead, at: 1000), plan(.readAhead, chunk: 63, at: 1000))
        #expect(same.sources.isEmpty && same.again == nil)
        #expect(other.sources == [.peer(peer, fetch: false)])
        end(.stalled, at: 2000)
        #expect(!selector.isUsable(peer, now: .seconds(2)))
    }

    @Test mutating func aReaderTurnsToTheRegistryOnlyAfterAQuarterSecond() {
        let plan = plan(.demand, at: 100)
        #expect(plan.hedgeAfter == .milliseconds(250))
    }
}
