import ChunkModel
import ChunkResolution
import Integrity
import PeerNetwork
import Testing

@testable import Cluster

@Suite struct StallTests {
    private let peer: NodeName
    private var stalls = OwnStalls()

    init() throws { peer = try #require(NodeName("peer")) }

    @Test mutating func aLateTimerShowsAStallBeforeAndAfterItFires() {
        stalls.noteTimer(due: .seconds(11))
        for hasFired in [false, true] {
            if hasFired { stalls.noteTimerEnded(now: .seconds(13)) }
            let found = [0, 10, 13].map { stalls.wasStalled(since: .seconds($0), now: .seconds(13)) }
            #expect(found == [false, true, false])
        }
        #expect(!stalls.wasStalled(since: .seconds(20), now: .seconds(30)), "no timer runs")
    }

    @Test mutating func aNodeThatRunsExcusesNoPeer() {
        stalls.noteTimer(due: .zero)
        stalls.noteTimerEnded(now: .milliseconds(90))
        let isExcused = stalls.excuse(peer, since: .zero, now: .milliseconds(90))
        #expect(!isExcused)
    }

    @Test mutating func aNodeThatAlwaysStallsStillLeavesAHungPeer() {
        stalls.noteTimer(due: .zero)
        let found = [(0, 3), (1, 3), (3, 6)].map { stalls.excuse(peer, since: .seconds($0), now: .seconds($1)) }
        #expect(found == [true, true, false])
    }

    @Test(arguments: [
        PeerSelector.Outcome.failed, .stalled, .cancelled(silence: .seconds(3)),
        .served(bytes: 1 << 18, firstByte: .zero, elapsed: .seconds(3)),
    ])
    func anExcusedOutcomeCausesNoBackoff(_ outcome: PeerSelector.Outcome) throws {
        let (own, id) = (try #require(NodeName("own")), WireID.layers(SHA256.hash([1]), key: nil))
        let areUsable: [Bool] = [outcome, outcome.excused].map { noted in
            var selector = PeerSelector(own: own)
            selector.noteEnded(peer, bytes: 1 << 18, of: id, segment: 0, fetch: false, noted, now: .seconds(3))
            return selector.isUsable(peer, now: .seconds(3))
        }
        #expect(areUsable == [false, true])
    }

    @Test func piecesThatFailTogetherCountOnce() {
        var skipped = SkippedPeers()
        for second in 1...3 {
            for _ in 0..<8 {
                skipped.note(.failed(since: .seconds(second - 1)), of: peer, in: "a", now: .seconds(second))
            }
            #expect(skipped.peers(of: "a", isLastResort: false, now: .seconds(second)).isEmpty == (second < 3))
        }
    }
}
