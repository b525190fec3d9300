import ChunkCore
import FetchScheduling
import Gossip
import Testing

@Suite struct PeerProbeTests {
    private let blob: WireID
    private let peer: NodeName
    private var index = ContentIndex()
    private var selector: PeerSelector

    init() throws {
        blob = try #require(WireID(rawBytes: (0..<32).map { UInt8($0) }))
        peer = try #require(NodeName("peer"))
        selector = PeerSelector(own: try #require(NodeName("own")))
        index.setMember(peer, zone: "", now: .zero)
        _ = index.apply(peer, blob, version: 1, ContentRecord(.complete), now: .zero)
    }

    private mutating func end(_ outcome: PeerSelector.Outcome, at second: Double) {
        selector.noteEnded(peer, bytes: 1, of: blob, segment: 1, fetch: false, outcome, now: .seconds(second))
    }

    private mutating func plan(_ rank: FetchRank, at second: Double) -> PeerSelector.Plan {
        selector.plan([(0, rank)], of: blob, layout: Blobs.layout(chunks: 64), index: index, now: .seconds(second))[0]
    }

    private mutating func probe(_ result: PeerSelector.ProbeResult, at second: Double) {
        let due = selector.takeProbes(now: .seconds(second))
        #expect(due == [peer])
        selector.noteProbe(of: peer, result, now: .seconds(second))
    }

    @Test mutating func aPeerWhoseConnectionBrokeIsBackAfterOneProbe() {
        end(.served(bytes: 1, firstByte: .zero, elapsed: .zero), at: 0)
        end(.stalled, at: 5)
        let (background, reader) = (plan(.background, at: 5), plan(.demand, at: 5))
        #expect(background.again != nil && reader.again == nil && reader.sources.isEmpty)
        probe(.answered, at: 5.5)
        #expect(selector.isUsable(peer, now: .seconds(5.5)) && selector.nextProbe == nil)

        end(.stalled, at: 7)
        probe(.answered, at: 7.5)
        #expect(!selector.isUsable(peer, now: .seconds(20)), "it answers nothing but probes")
    }

    @Test mutating func aPeerThatNeverDeliveredKeepsItsBackoff() {
        end(.stalled, at: 0)
        let background = plan(.background, at: 0)
        probe(.answered, at: 0.5)
        #expect(background.again == nil && !selector.isUsable(peer, now: .seconds(9)))
    }

    @Test mutating func aBrokenPathCostsOneTimeoutAndEndsWithItsRepair() throws {
        selector.noteTimeout(of: peer, now: .zero)
        #expect(selector.isUsable(peer, now: .zero))
        var second = 0.0
        while second < 3600 {
            probe(.onlySmall, at: second)
            second = try #require(selector.nextProbe) / .seconds(1)
            #expect(!selector.isUsable(peer, now: .seconds(second) + PeerSelector.probeTime * 2))
        }
        #expect(selector.status(of: peer, now: .seconds(second))?.dropsLargePackets == true)
        probe(.answered, at: second)
        #expect(selector.isUsable(peer, now: .seconds(second)) && !selector.failsProbes(peer))
    }

    @Test mutating func aSilentPeerIsNotBlamedOnTheMTUAndIsNotProbedOnceGone() {
        selector.noteTimeout(of: peer, now: .zero)
        for second in [0.0, 10, 20] { probe(.silent, at: second) }
        #expect(selector.status(of: peer, now: .seconds(20))?.dropsLargePackets == false)
        selector.noteGone(peer)
        #expect(selector.nextProbe == nil)
    }
}
