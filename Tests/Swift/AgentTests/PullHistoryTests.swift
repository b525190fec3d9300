import ChunkCore
import ControlAPI
import Integrity
import OCISpec
import Testing

@testable import Agent
@testable import AgentTelemetry

@Suite struct PullHistoryTests {
    private let history = PullHistory()
    private let image: Digest = SHA256.hash([1])
    private let other: Digest = SHA256.hash([2])
    private let start: ContinuousClock.Instant = .now

    @Test func aPullLastsFromItsFirstRequestAndCountsLaterReads() throws {
        history.begin("r/a:1", image, now: start)
        history.count(10, isFromPeer: false, of: image, now: start + .seconds(1))
        history.begin("r/a:1", image, now: start + .seconds(2))
        #expect(history.all == nil, "its method is not known yet")
        history.finish("r/a:1", image, as: .full, reason: "no_index", now: start + .seconds(3))
        history.count(30, isFromPeer: true, of: image, now: start + .seconds(9))
        history.count(99, isFromPeer: true, of: other)
        let pull: RecentPull = try #require(history.all?.first)
        #expect(history.all?.count == 1 && pull.method == .full && pull.reason == "no_index")
        #expect(pull.seconds == 3 && pull.peerBytes == 30 && pull.originBytes == 10)
    }

    @Test(arguments: [true, false]) func anEarlierAttemptDoesNotProlongAPull(hasFailed: Bool) {
        history.begin("r/a:1", image, now: start)
        if hasFailed { history.abandon("r/a:1", image) }
        let next: ContinuousClock.Instant = start + .seconds(hasFailed ? 10 : 1000)
        history.begin("r/a:1", image, now: next)
        history.finish("r/a:1", image, as: .lazy, reason: nil, now: next + .seconds(1))
        #expect(history.all?.map(\.seconds) == [1])
    }

    @Test func volumesCountBesideThePullOfTheSameImage() {
        for (reference, bytes) in [("r/a:1", nil), ("first", 9), ("second", 9)] as [(String, UInt64?)] {
            history.begin(reference, image, volumeBytes: bytes)
            history.finish(reference, image, as: .lazy, reason: nil)
        }
        history.count(5, isFromPeer: true, of: image)
        #expect(history.all?.map(\.peerBytes) == [5])
        #expect(history.facts.volumes.map { "\($0.mount.reference) \($0.mount.peerBytes)" } == ["first 5", "second 5"])
    }

    @Test func fallbacksAreLimited() {
        for number in 0...PullHistory.maxFallbacks { history.noteFallback("r/a:\(number)", age: .seconds(number)) }
        let fallbacks = history.facts.fallbacks
        #expect(fallbacks.count == PullHistory.maxFallbacks && fallbacks.first?.age == .seconds(1))
        #expect(history.all == nil)
    }

    @Test func aSlowSourceProlongsThePull() {
        history.begin("r/a:1", image, now: start)
        history.finish("r/a:1", image, as: .lazy, reason: nil, now: start + .seconds(1))
        // It is canceled after four seconds, and repeated.
        for seconds in [2, 3, 4, 20] { history.noteDelay(of: image, isOver: false, now: start + .seconds(seconds)) }
        #expect(history.all?.first?.isUnfinished == true)
        for seconds in [21, 90] { history.noteDelay(of: image, isOver: true, now: start + .seconds(seconds)) }
        let pull: RecentPull? = history.all?.first
        #expect(pull?.seconds == 21 && pull?.delaySeconds == 3 && pull?.isUnfinished == nil)
    }

    @Test func theWaitOfReadsCountsWhileItLasts() {
        history.begin("r/a:1", image, now: start)
        history.finish("r/a:1", image, as: .lazy, reason: nil, now: start)
        #expect(history.all?.first?.readWaitSeconds == nil)
        history.noteReaders(of: image, areWaiting: true, now: start + .seconds(1))
        history.noteReaders(of: image, areWaiting: true, servedBy: .peers, now: start + .seconds(2))
        history.noteReaders(of: image, areWaiting: false, servedBy: .origin, now: start + .seconds(9))
        history.noteReaders(of: other, areWaiting: true, now: start + .seconds(10))
        history.noteReaders(of: image, areWaiting: true, now: start + .seconds(20))
        let pull: RecentPull? = history.all(now: start + .seconds(22))?.first
        #expect(pull?.readWaitSeconds == 10 && pull?.readWaitSource == "origin")
        let stalled: RecentPull? = history.all(now: start + .seconds(60))?.first
        #expect(stalled?.readWaitSeconds == 48 && stalled?.readWaitSource == nil)
    }

    @Test func theMirrorContinuesAPullThatWasLeftToContainerd() {
        history.begin("r/a:1", image, now: start)
        history.finish("r/a:1", image, as: .containerd, reason: "excluded", now: start)
        #expect(history.all?.map(\.seconds) == [nil])
        for manifest in [image, other, other] { history.beginInMirror("r/a", manifest, now: start + .seconds(1)) }
        for manifest in [image, other] { history.count(5, isFromPeer: true, of: manifest, now: start + .seconds(4)) }
        history.count(5, isFromPeer: true, of: other, now: start + .seconds(500))
        #expect(history.all?.map(\.method) == [.mirror, .containerd] && history.all?.map(\.seconds) == [3, 4])
    }

    @Test func onlyTheLatestPullsAreKept() {
        for number in 0...PullHistory.capacity { history.beginInMirror("r/\(number)", SHA256.hash([UInt8(number)])) }
        #expect(history.all?.count == PullHistory.capacity && history.all?.last?.reference == "r/1")
    }

    @Test func eachHandoverHasItsCode() {
        var facts = PullPlan.Facts()
        #expect(HandoverReason(PullPlan(facts)) == .noIndexer)
        (facts.trustsIndexer, facts.isRateLimited) = (true, true)
        #expect(HandoverReason(PullPlan(facts)) == .rateLimited)
        facts.isExcluded = true
        #expect(HandoverReason(PullPlan(facts)) == .excluded)
        facts.obstacle = "an error"
        #expect(HandoverReason(PullPlan(facts)) == .obstacle)
    }
}

@Suite struct OutageTableTests {
    private let start: ContinuousClock.Instant = .now

    @Test(arguments: [
        (["connect"], 0), (["connect", "status_5xx"], 1), (["connect", "connect", "not_found"], 0),
        (["connect", "ok", "connect"], 0), (["connect", "cancelled", "connect"], 1), (["cancelled", "cancelled"], 0),
    ])
    func aHostIsDownFromItsSecondFailureUntilItAnswers(results: [String], count: Int) {
        var table = OutageTable()
        for result in results { table.note(result, from: "r", now: start) }
        #expect(table.outages(now: start).count == count)
        #expect(table.outages(now: start + .seconds(600)).isEmpty)
    }

    @Test func manyHostsDoNotHideANewOutage() {
        var table = OutageTable()
        for number in 0..<100 {
            for _ in 0..<2 { table.note("name_resolution", from: "r\(number)", now: start + .seconds(number)) }
        }
        let hosts: [String] = table.outages(now: start + .seconds(100)).map(\.host)
        #expect(hosts.count == OutageTable.maxHosts && hosts.contains("r99"))
    }
}
