import ChunkCore
import LinuxSystem
import ReadInterception
import Testing

private func second(_ seconds: Double) -> Monotonic { Monotonic(nanoseconds: UInt64((1000 + seconds) * 1e9)) }

@Suite("A deadline that chunkd extends") struct ExtendedDeadlineTests {
    private var deadline: ReaderDeadline = ReaderDeadline(
        connectedMilliseconds: 30_000, unavailableMilliseconds: 120_000)

    init() { deadline.agentArrived(at: second(-500)) }

    private mutating func extend(at now: Double) { deadline.extended = .init(at: second(now), milliseconds: 600_000) }
    /// Of a reader that came at 0.
    private func isOverdue(at now: Double) -> Bool { second(0) < deadline.cutoff(at: second(now)) }

    @Test mutating func repeatedExtensionsEndAtTheirLimit() {
        for now in stride(from: 5.0, to: 600, by: 5) {
            extend(at: now)
            #expect(!isOverdue(at: now + 4.9))
        }
        #expect(isOverdue(at: 601))
    }

    @Test mutating func itLapsesUnlessRepeated() {
        extend(at: 100)
        #expect(!isOverdue(at: 129) && isOverdue(at: 131))
    }

    @Test mutating func itOutlastsARestartOfChunkd() {
        extend(at: 300)
        deadline.agentLeft()
        #expect(!isOverdue(at: 419) && isOverdue(at: 421))
        deadline.agentArrived(at: second(400))
        #expect(!isOverdue(at: 429) && isOverdue(at: 431))
    }
}

@Suite("The end of a failed read") struct EndOfReadTests {
    private let chunk: [GateProtocol.ChunkAddress] = [.init(blob: 1, chunk: 0)]
    private var failures: FailedReads = FailedReads()

    @Test mutating func aReadWithoutReadAheadIsOneRequest() {
        failures.failed(chunk[0], bytes: 0..<4096, pid: 7, since: second(0), now: second(30))
        #expect(failures.start(of: chunk, bytes: 4096..<8192, pid: 7, now: second(30)) == second(30))
        #expect(failures.start(of: chunk, bytes: 0..<4096, pid: 7, now: second(30)) == second(0))
    }

    @Test(arguments: [Int32(7), 0]) mutating func theNextFileInTheSameChunkIsANewRead(pid: Int32) {
        failures.failed(chunk[0], bytes: 0..<131_072, pid: pid, since: second(0), now: second(25))
        failures.prune(at: second(29)) { _ in true }
        failures.failed(chunk[0], bytes: 131_072..<262_144, pid: pid, since: second(0), now: second(30))
        // The rest of the window, then the page itself.
        for (bytes, isRepeat): (Range<UInt64>, Bool) in [(262_144..<393_216, false), (0..<4096, true)] {
            #expect(failures.start(of: chunk, bytes: bytes, pid: pid, now: second(30)) == second(0))
            #expect(failures.isRepeat(chunk, bytes: bytes, start: second(0)) == isRepeat)
            failures.deniedAtOnce(chunk, bytes: bytes, isRepeat: isRepeat, pid: pid, now: second(30))
        }
        #expect(failures.start(of: chunk, bytes: 393_216..<397_312, pid: pid, now: second(30)) == second(30))
        #expect(
            failures.start(of: chunk, bytes: 262_144..<266_240, pid: 8, now: second(30)) == second(0), "a failed page")
    }
}
