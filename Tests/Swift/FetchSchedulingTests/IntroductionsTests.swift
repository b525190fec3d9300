import ChunkCore
import FetchScheduling
import Gossip
import Testing

@Suite("A node that joins a download") struct IntroductionsTests {
    private let blob: WireID
    private let selector: PeerSelector
    private var index = ContentIndex()
    private var introductions = Introductions()

    init() throws {
        blob = try #require(WireID(rawBytes: [UInt8](repeating: 1, count: 32)))
        selector = PeerSelector(own: try #require(NodeName("own")))
        join([selector.own])
    }

    private func names(_ numbers: Range<Int>) -> [NodeName] { numbers.compactMap { NodeName("node-\($0)") } }

    private mutating func join(_ names: [NodeName], _ state: ContentRecord.State = .registered) {
        for name in names {
            index.setMember(name, zone: "", boot: 1, now: .zero)
            _ = index.apply(name, blob, boot: 1, version: 1, ContentRecord(state), now: .zero)
        }
    }

    private mutating func next(chunks: Int = 64) -> [NodeName] {
        introductions.next(for: blob, chunkCount: chunks, selector, index, now: .zero).sorted()
    }

    @Test mutating func asksEachNodeOnceAndOnlyAFew() {
        let alone = next()
        join(names(0..<2))
        let (first, again) = (next(), next())
        join(names(2..<100))
        let more = next()
        join(names(100..<101))
        let last = next()
        #expect(alone.isEmpty && first == names(0..<2) && again.isEmpty && last.isEmpty)
        #expect(Set(first + more).count == Introductions.maxNodes && more.count == Introductions.maxNodes - 2)
    }

    @Test mutating func asksNobodyAboutATinyBlobOrOneThatANodeHasInFull() {
        join(names(0..<2))
        let tiny = next(chunks: Introductions.minChunks - 1)
        join(names(2..<3), .complete)
        let complete = next()
        #expect(tiny.isEmpty && complete.isEmpty)
    }

    @Test mutating func isKnownByItsRequestWhichReplacesNoRecord() {
        let (new, known) = (names(0..<2)[0], names(0..<2)[1])
        index.setMember(new, zone: "", boot: 1, now: .zero)
        join([known], .complete)
        for name in [new, known] { index.noteInterest(of: name, in: blob, now: .zero) }
        #expect([new, known].map { index.record(of: $0, about: blob)?.state } == [.registered, .complete])
    }

    @Test func keepsAWindowOfALargeBlobFromItsFirstResidentChunk() throws {
        let window = try #require(ResidencyWindow(whole: (0..<2000).map { $0 < 1000 ? 0 : 2 }))
        #expect([7999, 8000, 8001, 8000 + ResidencyWindow.maxChunks].map { window[$0] } == [nil, false, true, nil])
        #expect(ResidencyWindow(whole: [0, 0]) == nil && ResidencyWindow(whole: []) == nil)
    }
}
