import ChunkCore
import LinuxSystem
import ReadInterception
import Testing

@Suite("How long a reader may wait") struct ReaderDeadlineTests {
    private static func second(_ seconds: Double) -> Monotonic {
        Monotonic(nanoseconds: UInt64((1000 + seconds) * 1_000_000_000))
    }

    /// 30 s with chunkd, 120 s without.
    private var deadline = ReaderDeadline(connectedMilliseconds: 30_000, unavailableMilliseconds: 120_000)

    private func isOverdue(since: Double, at now: Double) -> Bool {
        Self.second(since) < deadline.cutoff(at: Self.second(now))
    }

    @Test mutating func aConnectedChunkdHasTheShortDeadline() {
        deadline.agentArrived(at: Self.second(-500))
        #expect(!isOverdue(since: 0, at: 29))
        #expect(isOverdue(since: 0, at: 31))
    }

    @Test func withoutChunkdTheLongOneCounts() {
        #expect(!isOverdue(since: 0, at: 119))
        #expect(isOverdue(since: 0, at: 121))
    }

    @Test mutating func timeWithoutChunkdDoesNotCountOnceItIsBack() {
        deadline.agentArrived(at: Self.second(100))
        #expect(!isOverdue(since: 0, at: 129))
        #expect(isOverdue(since: 0, at: 131))
        #expect(!isOverdue(since: 110, at: 139), "it came after chunkd")
        #expect(isOverdue(since: 110, at: 141))
    }

    @Test mutating func aChunkdThatLeavesGivesTheReaderTheLongDeadlineFromItsStart() {
        deadline.agentArrived(at: Self.second(-500))
        deadline.agentLeft()
        #expect(!isOverdue(since: 0, at: 119))
        #expect(isOverdue(since: 0, at: 121))
    }

    @Test mutating func aChunkdThatComesAndDiesOverAndOverDoesNotKeepAReaderForEver() {
        for second in stride(from: 0.0, to: 150, by: 5) {
            deadline.agentLeft()
            deadline.agentArrived(at: Self.second(second))
            #expect(!isOverdue(since: 0, at: second + 4.9))
        }
        deadline.agentArrived(at: Self.second(150))
        #expect(isOverdue(since: 0, at: 151))
    }

    private mutating func beat(from first: Double, through last: Double) {
        for now in stride(from: first, through: last, by: 1) {
            deadline.noteHeartbeat(at: Self.second(now), nextWithin: 3000)
        }
    }

    @Test mutating func heartbeatsDoNotExtendTheShortDeadline() {
        deadline.agentArrived(at: Self.second(-5))
        beat(from: -5, through: 30)
        #expect(isOverdue(since: 0, at: 31))
    }

    @Test mutating func aChunkdThatHangsIsAwayUntilItsNextHeartbeat() {
        deadline.agentArrived(at: Self.second(-5))
        beat(from: -5, through: 20)
        #expect(!isOverdue(since: 0, at: 31) && !isOverdue(since: 0, at: 119) && isOverdue(since: 0, at: 121))
        beat(from: 100, through: 129)
        #expect(!isOverdue(since: 0, at: 129) && isOverdue(since: 0, at: 131))
    }

    @Test mutating func aChunkdThatHangsOverAndOverDoesNotKeepAReaderForEver() {
        deadline.agentArrived(at: Self.second(0))
        for now in stride(from: 0.0, through: 150, by: 5) { beat(from: now, through: now) }
        #expect(isOverdue(since: 0, at: 151))
    }

    @Test func aClockThatHasJustStartedHoldsNothingAgainstAnybody() {
        #expect(deadline.cutoff(at: Monotonic(nanoseconds: 5)) == Monotonic(nanoseconds: 0))
    }
}

@Suite("Requests that follow a failed one") struct FailedReadsTests {
    private static func chunk(_ number: UInt32, of blob: UInt32 = 1) -> GateProtocol.ChunkAddress {
        .init(blob: blob, chunk: number)
    }
    private static func at(_ milliseconds: Int) -> Monotonic {
        Monotonic(nanoseconds: 1 << 40).adding(milliseconds: milliseconds)
    }
    private var failures = FailedReads()

    init() {
        // Process 7 waited for chunk 3 from 0 to 30 s.
        failures.failed(Self.chunk(3), pid: 7, since: Self.at(0), now: Self.at(30_000))
    }

    /// When a request made shortly after the failure began to wait, in milliseconds.
    private func start(_ chunk: GateProtocol.ChunkAddress, pid: Int32, after milliseconds: Int = 1) -> Int {
        failures.start(of: [chunk], pid: pid, now: Self.at(30_000 + milliseconds)).milliseconds(since: Self.at(0))
    }

    @Test func theNextPartsOfTheSameReadGoOnWithItsTime() {
        #expect(start(Self.chunk(4), pid: 7) == 0)
        #expect(start(Self.chunk(4), pid: 8) == 30_001, "another process")
        #expect(start(Self.chunk(4, of: 2), pid: 7) == 30_001, "another blob")
    }

    @Test func readersThatWaitedForTheSamePageGoOnWithItsTime() {
        #expect(start(Self.chunk(3), pid: 8) == 0)
        #expect(start(Self.chunk(3), pid: 0) == 0)
    }

    @Test func theMemoryIsShort() {
        #expect(start(Self.chunk(3), pid: 7, after: FailedReads.memoryMilliseconds - 1) == 0)
        #expect(start(Self.chunk(3), pid: 7, after: FailedReads.memoryMilliseconds) == 31_000)
    }

    @Test mutating func bytesOfTheBlobEndIt() {
        failures.arrived(blob: 2)
        #expect(start(Self.chunk(3), pid: 7) == 0)
        failures.arrived(blob: 1)
        #expect(start(Self.chunk(3), pid: 7) == 30_001)
    }

    @Test mutating func anUnknownProcessIsKnownByWhereItGoesOn() {
        failures.failed(Self.chunk(5, of: 9), pid: 0, since: Self.at(0), now: Self.at(30_000))
        #expect(start(Self.chunk(6, of: 9), pid: 0) == 0, "the next part of the same read")
        #expect(start(Self.chunk(4, of: 9), pid: 0) == 30_001, "before it")
        #expect(start(Self.chunk(5 + FailedReads.reach + 1, of: 9), pid: 0) == 30_001, "further than a read asks")
        #expect(start(Self.chunk(6, of: 9), pid: 8) == 30_001, "a process that is known")
    }

    @Test mutating func aReadOnALoopDeviceAsksForItsFirstPageAgainWhenItsLastPartHasFailed() {
        failures.failed(Self.chunk(2, of: 9), pid: 0, since: Self.at(0), now: Self.at(10_000))
        failures.prune(at: Self.at(30_000)) { $0 == 9 }
        failures.failed(Self.chunk(5, of: 9), pid: 0, since: Self.at(0), now: Self.at(30_000))
        #expect(start(Self.chunk(2, of: 9), pid: 0) == 0)
        #expect(start(Self.chunk(1, of: 9), pid: 0) == 30_001, "before it")
    }

    @Test mutating func onlyOldFailuresAreForgotten() {
        failures.prune(at: Self.at(30_500))
        #expect(start(Self.chunk(3), pid: 7) == 0)
        failures.prune(at: Self.at(31_000))
        #expect(start(Self.chunk(3), pid: 7) == 30_001)
    }
}
