import ChunkCore
import FetchScheduling
import Gossip
import Testing

@Suite struct PeerSearchTests {
    private let id: WireID
    private var index = ContentIndex()
    /// Ten interested nodes by their score for segment 0, the root first.
    private let order: [NodeName]

    init() throws {
        id = try #require(WireID(rawBytes: (0..<32).map { UInt8($0) }))
        for name in (0..<10).compactMap({ NodeName("node-\($0)") }) {
            index.setMember(name, zone: "", now: .zero)
            _ = index.apply(name, id, version: 1, ContentRecord(.registered), now: .zero)
        }
        order = index.rendezvous(id, segment: 0, limit: 10)
    }

    private func next(_ search: inout PeerSearch, rank: Int, at now: Duration = .zero) -> PeerSearch.Request? {
        if case .ask(let request) = search.next(PeerSelector(own: order[rank]), index, now: now) {
            request
        } else {
            nil
        }
    }

    /// The requests of a search in which no peer has the object.
    private func requests(
        _ kind: PeerSearch.Kind, _ round: PeerSearch.Round, rank: Int, _ outcome: PeerSearch.Outcome = .answered
    ) -> [PeerSearch.Request] {
        var search = PeerSearch(kind, round, in: id)
        var requests: [PeerSearch.Request] = []
        while requests.count < 20, let request = next(&search, rank: rank) {
            requests.append(request)
            search.note(outcome, of: request, now: .zero)
        }
        return requests
    }

    @Test(arguments: PeerSearch.Kind.allCases)
    func everyKindWaitsForTheParentInTheTreeOfChunks(_ kind: PeerSearch.Kind) throws {
        for rank in 1..<10 {
            let first = try #require(requests(kind, .first, rank: rank).first)
            #expect(first.peer == order[(rank - 1) / 4] && first.wait > .zero && first.fetch == kind.isRelayed)
        }
    }

    @Test(arguments: PeerSearch.Kind.allCases)
    mutating func aSupplierComesFirstAndIsNotWaitedFor(_ kind: PeerSearch.Kind) throws {
        _ = index.apply(order[9], id, version: 2, ContentRecord(.complete), now: .zero)
        let first = try #require(requests(kind, .first, rank: 5).first)
        #expect(first.peer == order[9] && first.wait == .zero && !first.fetch)
    }

    @Test func theRootWaitsForEightNodesAndOnlyForAPiece() {
        #expect(requests(.part, .first, rank: 0).isEmpty)
        #expect(requests(.document, .first, rank: 0).map(\.wait) == [.zero, .zero, .zero, .zero])
        let piece = requests(.piece, .first, rank: 0)
        #expect(piece.map(\.peer) == Array(order[1...8]) && piece.allSatisfy { $0.wait > .zero && !$0.fetch })
    }

    @Test mutating func staleSuppliersOfADocumentDoNotHideTheLastOne() {
        for name in order.dropFirst() { _ = index.apply(name, id, version: 2, ContentRecord(.complete), now: .zero) }
        #expect(requests(.document, .last, rank: 0, .lacking).map(\.peer).sorted() == order.dropFirst().sorted())
        #expect(requests(.document, .last, rank: 0).count == 4, "no more than four documents are tried")
    }

    @Test func aPartIsRequestedFromParentAndGrandparent() {
        #expect(requests(.part, .first, rank: 9).map(\.peer) == [order[2], order[0]])
    }

    @Test func theLastRoundAsksEveryOtherNodeOnce() {
        let all = requests(.piece, .last, rank: 0)
        #expect(all.map(\.peer).sorted() == order.dropFirst().sorted() && all.allSatisfy { $0.wait == .zero })
    }

    @Test func aBusyParentKeepsItsPlaceUntilTheTimeIsOver() throws {
        var search = PeerSearch(.piece, .first, in: id, within: .seconds(3))
        let request = try #require(next(&search, rank: 1))
        search.note(.busy(retryAfter: .seconds(1)), of: request, now: .zero)
        #expect(search.next(PeerSelector(own: order[1]), index, now: .zero) == .pause(.milliseconds(200)))
        #expect(next(&search, rank: 1, at: .seconds(1))?.peer == order[0])
        search.note(.busy(retryAfter: .zero), of: request, now: .seconds(4))
        #expect(search.next(PeerSelector(own: order[1]), index, now: .seconds(4)) == nil)
    }

    @Test(arguments: [PeerSearch.Outcome.failed, .busy(retryAfter: .seconds(1))])
    mutating func theRootAsksTheSupplierOfAPieceAgainForALimitedTime(_ outcome: PeerSearch.Outcome) {
        _ = index.apply(order[9], id, version: 2, ContentRecord(.complete), now: .zero)
        var search = PeerSearch(.piece, .first, in: id)
        var (now, attempts): (Duration, Int) = (.zero, 0)
        while now < .seconds(60), let step = search.next(PeerSelector(own: order[0]), index, now: now) {
            switch step {
            case .pause(let pause): now += pause
            case .ask(let request):
                if request.peer == order[9] { attempts += 1 }
                search.note(request.peer == order[9] ? outcome : .answered, of: request, now: now)
            }
        }
        #expect(attempts >= 3 && now == .seconds(3))
    }

    @Test func theLastRoundAsksAPeerInBackoffAfterAllOthersButNoneInQuarantine() {
        var selector = PeerSelector(own: order[2])
        selector.quarantine(order[0], reason: "wrong_bytes", now: .zero)
        selector.noteEnded(order[1], bytes: 0, of: id, segment: 0, fetch: false, .failed, now: .zero)
        #expect(!selector.isUsable(order[1], now: .zero))
        var search = PeerSearch(.piece, .last, in: id)
        var asked: [NodeName] = []
        while case .ask(let request)? = search.next(selector, index, now: .zero) {
            asked.append(request.peer)
            search.note(.answered, of: request, now: .zero)
        }
        #expect(asked.last == order[1] && !asked.contains(order[0]))
    }

    @Test func quarantinedAndAvoidedPeersAreSkipped() {
        var search = PeerSearch(.piece, .first, in: id)
        var selector = PeerSelector(own: order[2])
        selector.quarantine(order[0], reason: "wrong_bytes", now: .zero)
        #expect(search.next(selector, index, now: .zero, avoiding: Set(order.dropFirst())) == nil)
    }
}
