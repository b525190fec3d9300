import ChunkCore
import FetchScheduling
import Gossip
import Testing

@Suite("A parent that is listed as a supplier and answers 404") struct AbsentPeerTests {
    private let blob: WireID
    private let parent: NodeName
    private let layout = Blobs.layout(chunks: 64)
    private var selector: PeerSelector
    private var index = ContentIndex()

    /// The peer is above this node in the trees of the first two segments.
    init() throws {
        let blob = try #require(WireID(rawBytes: [UInt8](repeating: 1, count: 32)))
        let parent = try #require(NodeName("parent"))
        (self.blob, self.parent) = (blob, parent)
        let below = (0..<1000).compactMap { NodeName("own-\($0)") }.first { name in
            [0, 1].allSatisfy { ContentIndex.mayAsk(name, parent, blob, segment: $0) }
        }
        let own = try #require(below)
        selector = PeerSelector(own: own)
        for (name, state) in [(parent, ContentRecord.State.complete), (own, .registered)] {
            index.setMember(name, zone: "", boot: 1, now: .zero)
            _ = index.apply(name, blob, boot: 1, version: 1, ContentRecord(state), now: .zero)
        }
    }

    private mutating func end(_ outcome: PeerSelector.Outcome, fetch: Bool = false, at seconds: Double = 0) {
        selector.noteEnded(parent, bytes: 1, of: blob, segment: 0, fetch: fetch, outcome, now: .seconds(seconds))
    }

    private mutating func plan(_ rank: FetchRank = .demand, chunk: Int = 0, at seconds: Double) -> PeerSelector.Plan {
        selector.plan([(chunk, rank)], of: blob, layout: layout, index: index, now: .seconds(seconds))[0]
    }

    @Test func onlyAResidencyWithoutTheChunkExplainsTheAnswer() {
        let window = ResidencyWindow(first: 8, bits: [0b01])
        let outcomes = [0, 8, 9].map { PeerSelector.Outcome.notFound(chunk: $0, residency: window) }
        #expect(outcomes == [.disowned, .disowned, .absent])
        #expect(PeerSelector.Outcome.notFound(chunk: 0, residency: nil) == .disowned)
    }

    @Test(arguments: [FetchRank.demand, .readAhead])
    mutating func oneAnswerSendsAllSegmentsToTheRegistryWithoutAWait(rank: FetchRank) {
        for chunk in [0, 16] {
            let before = plan(rank, chunk: chunk, at: 0)
            #expect(before.sources == [.peer(parent, fetch: false)])
        }
        end(.disowned)
        for seconds in [0, 0.6, 29] {
            for chunk in [0, 1, 16] {
                let after = plan(rank, chunk: chunk, at: seconds)
                #expect(after.sources.isEmpty && after.again == nil, "chunk \(chunk) after \(seconds) s")
            }
        }
        let later = plan(rank, at: 30)
        #expect(later.sources == [.peer(parent, fetch: false)])
    }

    @Test mutating func anotherSupplierIsAskedNext() throws {
        let other = try #require(NodeName("other"))
        index.setMember(other, zone: "", boot: 1, now: .zero)
        _ = index.apply(other, blob, boot: 1, version: 1, ContentRecord(.complete), now: .zero)
        end(.disowned)
        let next = plan(at: 0)
        #expect(next.sources == [.peer(other, fetch: false)] && next.again == nil)
    }

    @Test mutating func itStaysALastResortAndIsTrustedWhenItDelivers() {
        end(.disowned)
        let during = plan(at: 1)
        #expect(during.lastResort == [.peer(parent, fetch: false)] && !during.expectsPeer)
        end(.served(bytes: 1, firstByte: .milliseconds(1), elapsed: .milliseconds(2)), at: 2)
        let after = plan(at: 2)
        #expect(after.sources == [.peer(parent, fetch: false)])
    }

    @Test mutating func aRestartedPeerIsAskedAgain() {
        end(.disowned)
        selector.noteDeparted(parent, with: [], now: .seconds(1))
        let after = plan(at: 1)
        #expect(after.sources == [.peer(parent, fetch: false)])
    }

    @Test mutating func aParentThatLacksOnlyTheChunkIsAskedToFetchItAtOnce() {
        end(.absent)
        let second = plan(at: 0)
        #expect(second.sources == [.peer(parent, fetch: true)] && second.again == nil)
        end(.absent, fetch: true)
        let third = plan(at: 0)
        #expect(third.sources.isEmpty && third.again == nil)
    }

    /// A node joins the trees before it has the blob's chunk index.
    @Test mutating func aParentThatIsStillMountingKeepsItsOtherSegments() {
        _ = index.apply(parent, blob, boot: 1, version: 2, ContentRecord(.registered), now: .zero)
        end(.disowned, fetch: true)
        let (same, other) = (plan(at: 0), plan(chunk: 16, at: 0))
        #expect(same.sources.isEmpty && same.again == nil)
        #expect(other.sources == [.peer(parent, fetch: true)])
    }

    @Test mutating func aParentGetsItsSegmentBackWhenItIsReady() {
        _ = index.apply(parent, blob, boot: 1, version: 2, ContentRecord(.registered), now: .zero)
        end(.disowned, fetch: true)
        let before = plan(at: 0)
        selector.noteReady(parent, for: blob)
        let after = plan(at: 0)
        #expect(before.sources.isEmpty && after.sources == [.peer(parent, fetch: true)])
    }

    @Test mutating func aParentThatWasBusyForTooLongDoesNot() {
        _ = index.apply(parent, blob, boot: 1, version: 2, ContentRecord(.registered), now: .zero)
        for time in [0.0, 3] { end(.busy(retryAfter: .zero, suppliers: []), fetch: true, at: time) }
        selector.noteReady(parent, for: blob)
        let after = plan(at: 3)
        #expect(after.sources.isEmpty)
    }
}
