import ChunkCore
import Gossip
import Testing

/// The announcements that a node makes to trackers, and their times.
@Suite struct AnnouncementsTests {
    private let own = Names.node(1)
    private let complete = ContentRecord(.complete)

    /// A cluster of nodes 1…count as node 1 sees it.
    private func cluster(_ count: Int) -> ContentIndex {
        var index = ContentIndex()
        for number in 1...count { index.setMember(Names.node(number), zone: "", now: .zero) }
        return index
    }

    /// All calls of some time, two turns per second, each of which ends as `isGood` says.
    private func run(
        _ announcements: inout Announcements, _ index: ContentIndex, _ seconds: Range<Int>,
        isFetching: (WireID) -> Bool = { _ in false }, isGood: (Announcements.Call) -> Bool = { _ in true }
    ) -> [Announcements.Call] {
        var all: [Announcements.Call] = []
        for half in seconds.lowerBound * 2..<seconds.upperBound * 2 {
            let now = Duration.milliseconds(half * 500)
            for call in announcements.turn(index, now: now, isFetching: isFetching) {
                all.append(call)
                announcements.ended(call, isGood: isGood(call), now: now)
            }
        }
        return all
    }

    private func told(_ calls: [Announcements.Call], _ blob: WireID) -> [NodeName] {
        calls.filter { $0.items.contains { $0.blob == blob } }.map(\.tracker).sorted()
    }

    @Test func storedRecordsCountAsToldOnlyOnceThereIsATracker() {
        var announcements = Announcements(own: own, seed: 1)
        _ = announcements.set(Names.blob(1), complete, now: .zero)
        let stored: UInt32 = announcements.version
        _ = run(&announcements, cluster(1), 0..<2)
        #expect(!announcements.hasAnnounced(upTo: stored))
        _ = run(&announcements, cluster(3), 2..<5)
        _ = announcements.set(Names.blob(2), complete, now: .seconds(5))
        #expect(announcements.hasAnnounced(upTo: stored) && !announcements.hasAnnounced(upTo: announcements.version))
    }

    @Test(
        "a node with many records renews each less often, but only in a large cluster",
        arguments: [(20, true), (1000, false)])
    func stretchedRenewal(nodes: Int, isRenewed: Bool) {
        let index = cluster(nodes)
        var announcements = Announcements(own: own, seed: 1)
        for number in 1...500 { _ = announcements.set(Names.blob(number), complete, now: .zero) }
        _ = run(&announcements, index, 0..<150)
        #expect(run(&announcements, index, 10_000..<10_002).isEmpty != isRenewed)
        #expect(!run(&announcements, index, 20_000..<20_002).isEmpty)
    }

    @Test("a record that is only served asks trackers for nothing, and leaves no trace when it is withdrawn")
    func servedOnly() {
        var index = cluster(5)
        var announcements = Announcements(own: own, seed: 1)
        _ = announcements.set(Names.blob(1), ContentRecord(.registered), seeksPeers: false, now: .zero)
        let calls = run(&announcements, index, 0..<5)
        #expect(calls.count == 4 && calls.allSatisfy(\.sought.isEmpty))
        for node in [own, Names.node(2)] { _ = index.apply(node, Names.blob(1), version: 1, complete, now: .zero) }
        index.forget(Names.blob(1), of: own)
        #expect(index.recordCount == 1 && index.standings(of: Names.blob(1)).map(\.name) == [Names.node(2)])
    }

    /// A blob that the own node does not track, whichever of its trackers is lost.
    private func trackedByOthers(_ index: ContentIndex) throws -> WireID {
        try #require(
            (1...99).map(Names.blob).first { blob in
                Rendezvous.best(5, of: (1...index.nodeCount).map(Names.node), key: Rendezvous.trackerKey(blob))
                    .contains(own) == false
            })
    }

    @Test func eachBlobIsToldToItsTrackersOnceAndThenAllIsQuiet() {
        let index = cluster(200)
        var announcements = Announcements(own: own, seed: 1)
        let blobs = (1...60).map(Names.blob)
        for blob in blobs { _ = announcements.set(blob, complete, now: .zero) }
        let isNews = announcements.set(blobs[0], complete, now: .zero) != nil
        #expect(!isNews)
        let calls = run(&announcements, index, 0..<60)
        for blob in blobs { #expect(told(calls, blob) == index.trackers(of: blob).filter { $0 != own }.sorted()) }
        // A node with all chunks asks for no suppliers.
        #expect(calls.allSatisfy { $0.sought.isEmpty })
        let later = run(&announcements, index, 60..<3_600)
        #expect(later.isEmpty)
        // Two hours later all is said again, should a tracker have lost it.
        let again = run(&announcements, index, 3_600..<10_000)
        #expect(again.flatMap(\.items).count == calls.flatMap(\.items).count)
    }

    @Test func theNewestImagesAreToldFirstAndRememberedOnesLast() throws {
        let index = cluster(200)
        var announcements = Announcements(own: own, seed: 1)
        for number in 101...200 { _ = announcements.set(Names.blob(number), complete, now: .zero) }
        for number in 1...100 { _ = announcements.set(Names.blob(number), complete, isRemembered: true, now: .zero) }
        let calls = run(&announcements, index, 10..<110)
        #expect(Set(calls.flatMap(\.items).map(\.blob)).count == 200)
        // Each call is made for its first item; others that the same node tracks travel with it.
        let reasons = calls.compactMap(\.items.first?.blob)
        #expect(Set(reasons.prefix(8)).isSubset(of: Set((196...200).map(Names.blob))))
        let firstRemembered = try #require(reasons.firstIndex { $0 <= Names.blob(100) })
        #expect(reasons[firstRemembered...].allSatisfy { $0 <= Names.blob(100) })
        // An image that is used again counts as new.
        _ = announcements.set(Names.blob(3), ContentRecord(.registered), now: .seconds(110))
        let next = run(&announcements, index, 115..<116)
        #expect(next.first?.items.first?.blob == Names.blob(3))
    }

    @Test func aNodeWithTooManyImagesLeavesOutTheOldest() {
        var limits = Announcements.Limits()
        limits.items = 160
        var announcements = Announcements(own: own, seed: 1, limits: limits)
        for number in 1...1_000 { _ = announcements.set(Names.blob(number), complete, now: .zero) }
        #expect((150...160).contains(announcements.count))
        #expect(announcements.refusedCount == 1_000 - announcements.count)
        let blobs = Set(run(&announcements, cluster(3), 0..<5).flatMap(\.items).map(\.blob))
        #expect(blobs == Set((1_001 - announcements.count...1_000).map(Names.blob)))
    }

    @Test func aCallThatFailedIsMadeAgain() throws {
        let index = cluster(200)
        var announcements = Announcements(own: own, seed: 1)
        let blob = try trackedByOthers(index)
        _ = announcements.set(blob, complete, now: .zero)
        var failures = 4
        let calls = run(&announcements, index, 0..<60) { _ in
            failures -= 1
            return failures < 0
        }
        #expect(Set(told(calls, blob)) == Set(index.trackers(of: blob)))
        #expect(calls.count == 3 + 4)
    }

    @Test func aTrackerThatIsReplacedOrBeganAnewIsToldWithinAFewSeconds() throws {
        var index = cluster(200)
        var announcements = Announcements(own: own, seed: 1)
        let blob = try trackedByOthers(index)
        _ = announcements.set(blob, complete, now: .zero)
        _ = run(&announcements, index, 0..<30)
        let trackers = index.trackers(of: blob)
        index.forget(trackers[0], now: .seconds(30))
        let successor = try #require(index.trackers(of: blob).last)
        let replaced = run(&announcements, index, 30..<60)
        #expect(told(replaced, blob) == [successor])
        index.setMember(trackers[1], zone: "", boot: 5, now: .seconds(60))
        let begunAnew = run(&announcements, index, 60..<90)
        #expect(told(begunAnew, blob) == [trackers[1]])
    }

    @Test func whatIsGoneIsToldAndForgotten() {
        let index = cluster(20)
        var announcements = Announcements(own: own, seed: 1)
        let unknown = announcements.set(Names.blob(1), ContentRecord(.gone), now: .zero)
        #expect(unknown == nil)
        _ = announcements.set(Names.blob(1), complete, now: .zero)
        _ = run(&announcements, index, 0..<10)
        let version = announcements.set(Names.blob(1), ContentRecord(.gone), now: .seconds(10))
        #expect(version == 2)
        let calls = run(&announcements, index, 10..<20)
        #expect(calls.flatMap(\.items).allSatisfy { $0.record.state == .gone })
        #expect(told(calls, Names.blob(1)).count >= 2)
        #expect(announcements.count == 0)
    }

    @Test func inASmallClusterEverybodyIsTold() {
        var announcements = Announcements(own: own, seed: 1)
        _ = announcements.set(Names.blob(1), complete, now: .zero)
        let alone = run(&announcements, cluster(1), 0..<5)
        #expect(alone.isEmpty)
        let calls = run(&announcements, cluster(5), 5..<8)
        #expect(told(calls, Names.blob(1)) == (2...5).map(Names.node))
    }

    // MARK: - Asking

    @Test func aCrowdThatMountsIsSpreadOverTheTrackers() {
        let index = cluster(1_000)
        let blob = Names.blob(1)
        let trackers = index.trackers(of: blob)
        var asked: [NodeName: Int] = [:]
        for number in 1...1_000 where !trackers.contains(Names.node(number)) {
            var announcements = Announcements(own: Names.node(number), seed: 1)
            _ = announcements.set(blob, ContentRecord(.registered), now: .zero)
            var turns: [[Announcements.Call]] = []
            for turn in 0..<3 { turns.append(announcements.ask([blob], turn: turn, index, now: .zero)) }
            #expect(turns.allSatisfy { $0.count == 1 && $0[0].sought == [blob] && $0[0].items.map(\.blob) == [blob] })
            #expect(Set(turns.map { $0[0].tracker }) == Set(trackers), "each turn asks another")
            asked[turns[0][0].tracker, default: 0] += 1
        }
        // 332 each; 6 standard deviations are 90.
        #expect(asked.count == 3 && asked.values.allSatisfy { (242...422).contains($0) })
    }

    @Test func inASmallClusterAMountAsksAllTrackersAtOnce() {
        let index = cluster(50)
        var announcements = Announcements(own: own, seed: 1)
        let calls = announcements.ask([Names.blob(1)], turn: 0, index, now: .zero)
        #expect(Set(calls.map(\.tracker)) == Set(index.trackers(of: Names.blob(1))).subtracting([own]))
        #expect(calls.allSatisfy { $0.items.isEmpty }, "there is nothing to tell yet")
    }

    @Test func whoFetchesAsksAgainNowAndThen() {
        let index = cluster(200)
        var announcements = Announcements(own: own, seed: 1)
        let blob = Names.blob(1)
        _ = announcements.set(blob, complete, now: .zero)
        _ = run(&announcements, index, 0..<20)
        // A chunk that was lost is wanted: the node has not asked before.
        let calls = run(&announcements, index, 20..<80, isFetching: { $0 == blob })
        #expect((4...5).contains(calls.count))
        #expect(calls.allSatisfy { $0.sought == [blob] })
        let later = run(&announcements, index, 80..<140)
        #expect(later.isEmpty)
    }

    @Test func trackersOfALargeClusterAskEachOtherButNotAllTheTime() throws {
        let index = cluster(1_000)
        let blob = Names.blob(1)
        let trackers = index.trackers(of: blob)
        var announcements = Announcements(own: trackers[0], seed: 1)
        let calls = announcements.exchange([blob], index, now: .zero)
        #expect(Set(calls.map(\.tracker)) == Set(trackers.dropFirst()))
        #expect(calls.allSatisfy { $0.isTracker && $0.items.isEmpty && $0.sought == [blob] })
        let soon = announcements.exchange([blob], index, now: .milliseconds(100))
        let later = announcements.exchange([blob], index, now: .milliseconds(200))
        #expect(soon.isEmpty && later.count == 2)
        var other = Announcements(own: own, seed: 1)
        let noTracker = other.exchange([blob], index, now: .zero)
        #expect(noTracker.isEmpty)
        // There all trackers are asked at a mount.
        let small = announcements.exchange([blob], cluster(50), now: .seconds(9))
        #expect(small.isEmpty)
    }
}
