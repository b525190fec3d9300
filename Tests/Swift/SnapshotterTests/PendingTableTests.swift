import ChunkCore
@testable import Snapshotter
import Testing

@Suite struct PendingTableTests {
    private var table = PendingTable()
    private let key = PendingTable.Key(namespace: "k8s.io", name: "layer")
    private let (mine, theirs): (Digest, Digest)
    private let outage = SnapshotError(.unavailable, "outage")
    private let second: Int64 = 1_000_000_000

    init() throws {
        mine = try #require(Digest(rawBytes: [UInt8](repeating: 1, count: 32)))
        theirs = try #require(Digest(rawBytes: [UInt8](repeating: 2, count: 32)))
    }

    private mutating func add(_ attempt: Int, hasLease: Bool = true, at time: Int64 = 0, name: String = "layer") {
        let record = SnapshotRecord(name: name, parent: nil, kind: .committed, created: time, labels: [:])
        table.add(attempt: attempt, for: record, at: .init(namespace: "k8s.io", name: name), hasLease: hasLease)
    }

    private mutating func arrive(hasLease: Bool = true, at time: Int64 = 0) -> PendingTable.StatDecision {
        table.beginStat(at: key, hasLease: hasLease, now: time)
    }

    private mutating func remove(hasSucceeded: Bool = true, isCanceled: Bool = false) {
        let isMine = table.beginRemoval(1)
        let isAlsoTheirs = table.beginRemoval(1)
        #expect(isMine && !isAlsoTheirs)
        table.endRemoval(1, hasSucceeded: hasSucceeded, isCanceled: isCanceled, now: 0)
    }

    private mutating func verdict(_ manifest: Digest, at time: Int64 = 0) -> PendingTable.Outcome? {
        table.takeRetryOutcome(for: manifest, at: key, now: time)
    }

    @Test mutating func aLayerWhoseStatNeverComesIsGivenUpAndItsRetryGetsNoVerdict() {
        add(1)
        add(2, name: "awaited")
        let awaited = PendingTable.Key(namespace: "k8s.io", name: "awaited")
        _ = table.beginStat(at: awaited, hasLease: true, now: 0)
        let given = [table.failIfUnawaited(attempt: 1, at: key), table.failIfUnawaited(attempt: 2, at: awaited)]
        #expect(given == [true, false])
        _ = table.end(attempt: 1, of: mine, at: key, .failure(outage))
        let retry = arrive()
        remove()
        let answer = verdict(mine)
        #expect(retry == .wait(1) && answer == nil)
    }

    @Test mutating func aPullWaitsAndTheStatisticsDoNot() {
        add(1)
        let arrivals = [arrive(), arrive(hasLease: false), arrive(hasLease: false, at: 10 * second)]
        #expect(arrivals == [.wait(1), .notFound, .notFound])
        let other = table.beginStat(at: .init(namespace: "moby", name: "layer"), hasLease: true, now: 0)
        #expect(other == .notPending)
    }

    @Test mutating func aListingAfterTheStatisticsDoesNotWaitButAPullsLastTryDoes() {
        add(1)
        let arrivals = [0, 1, 10, 11, 12].map { arrive(hasLease: false, at: $0 * second) }
        #expect(arrivals == [.notFound, .notFound, .notFound, .notFound, .wait(1)])
    }

    @Test mutating func pullsWithoutALeaseWaitAfterTheirPrepareOrTheirSecondStat() {
        add(1, hasLease: false)
        let arrivals = [arrive(hasLease: false), arrive(hasLease: false), arrive(hasLease: false, at: second)]
        #expect(arrivals == [.wait(1), .notFound, .wait(1)])
    }

    @Test mutating func theFirstImageThatHasTheLayerProvidesIt() {
        add(1)
        add(2)
        _ = arrive()
        let unneeded = table.end(attempt: 2, of: mine, at: key, .success(true))
        #expect(unneeded == [1] && table.phase(of: 1) == .committed && table.phase(of: key) == nil)
        table.endStat(1)
        #expect(table.isEmpty)
    }

    @Test mutating func aPullThatIsLeftToContainerdDoesNotWaitForAnotherImage() {
        add(1)
        add(2)
        _ = (arrive(), arrive())
        let unneeded = table.end(attempt: 2, of: mine, at: key, .success(false))
        #expect(unneeded == [1] && table.phase(of: 1) == .failed)
        // The error of the stopped attempt says nothing about its image.
        _ = table.end(attempt: 1, of: theirs, at: key, .failure(outage))
        remove()
        let verdicts = [verdict(mine), verdict(theirs)]
        #expect(verdicts == [.success(false), .success(false)])
    }

    @Test mutating func eachWaiterGetsOneVerdictAndOnlyItsOwnError() {
        add(1)
        _ = (arrive(), arrive())
        _ = table.end(attempt: 1, of: theirs, at: key, .failure(outage))
        remove()
        let verdicts = [verdict(mine), verdict(theirs), verdict(mine)]
        #expect(verdicts == [.success(false), .failure(outage), nil])
    }

    @Test(arguments: [false, true]) mutating func aLaterPullGetsNoVerdict(isCanceled: Bool) {
        add(1)
        _ = arrive()
        _ = table.end(attempt: 1, of: mine, at: key, .success(false))
        remove(isCanceled: isCanceled)
        let found = verdict(mine, at: isCanceled ? 0 : 11 * second)
        #expect(found == nil)
    }

    @Test mutating func onlyTheLastWaiterStopsTheAttempts() {
        add(1)
        _ = (arrive(), arrive())
        #expect(table.attemptsOfLastWaiter(1) == nil)
        table.endStat(1)
        #expect(table.attemptsOfLastWaiter(1) == [1])
    }

    @Test mutating func aRecordOfAnEarlierProcessIsRemovedByTheFirstCallThatCan() {
        table.restore(key, since: 0)
        let first = arrive(hasLease: false)
        remove(hasSucceeded: false)
        table.endStat(1)
        let next = arrive()
        remove()
        table.endStat(1)
        let found = verdict(mine)
        #expect(first == .wait(1) && next == .wait(1) && found == nil && table.isEmpty)
    }

    @Test mutating func aFailureThatNobodyAsksForExpires() {
        table.restore(key, since: 0)
        add(1, at: PendingTable.failureTime, name: "a")
        #expect(table.phase(of: key) == .failed)
        add(2, at: PendingTable.failureTime + 1, name: "b")
        #expect(table.phase(of: key) == nil)
    }
}
