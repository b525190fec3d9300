import ChunkCore
import Glibc
import LinuxSystem
import TestSupport
import Testing

/// Readers wait for as long as chunkd extends their deadline, and one that times out takes no other read with it.
@Suite(.serialized, .enabled(if: KernelRequirement.shouldRun, "\(KernelRequirement.comment)"))
struct GateOutageTests {
    private let scratch: ScratchDirectory
    private let image: GateImage
    private let big: [UInt8]

    init() throws {
        scratch = try ScratchDirectory("outage")
        var random: SeededGenerator = SeededGenerator(seed: 12)
        (image, big) = try GateImage.random("image", chunks: 64, using: &random, in: scratch)
    }

    private func gate(_ arguments: String...) throws -> RunningGate {
        try RunningGate(scratch, arguments: ["--deadline", "1s", "--agent-away-deadline", "2s"] + arguments)
    }

    @Test func aReaderOutlastsBothDeadlinesANewWorkerAndATimeoutOfChunkd() throws {
        let gate: RunningGate = try gate()
        defer { gate.killAndUnmount() }
        let first: GateClient = try gate.connect()
        let readers: Readers = try Readers(1, path: try first.open(image).path + "/big", offset: 0, length: 4096)
        _ = try first.miss()
        for _ in 0..<35 {
            try first.send(.extendDeadline(from: 1000, to: 60_000))
            // Real time must pass: the read has to outlive the deadline that chunkd keeps extending.
            usleep(100_000)
        }
        kill(try gate.child(), SIGKILL)
        #expect(first.waitClosed())
        let second: GateClient = try gate.connect()
        try second.send(.extendDeadline(from: 1000, to: 60_000))
        try second.send(.fail(at: try second.miss(), errno: UInt32(ETIMEDOUT)))
        try second.serve(image) { readers.finished == 1 }
        #expect(try readers.wait() == [.bytes(Array(big[..<4096]))])
        #expect(try second.counters()[.denied] == 0)
    }

    @Test(arguments: [(UInt32(30_000), UInt32(600_000)), (1000, 3_600_001)])
    func theGatesOwnDeadlineAndLimitStayInForce(from: UInt32, to: UInt32) throws {
        let gate: RunningGate = try gate()
        defer { gate.killAndUnmount() }
        let reply: GateProtocol.Event = try gate.connect().ask(.extendDeadline(from: from, to: to))
        guard case .reply(UInt32(EINVAL), _, _) = reply else { throw FixtureError("accepted: \(reply)") }
    }

    @Test(arguments: ["auto", "fuse", "loop", "tree"])
    func theReadAfterOneThatTimedOutAsksChunkd(engine: String) throws {
        let gate: RunningGate = try gate("--engine", engine)
        defer { gate.killAndUnmount() }
        let client: GateClient = try gate.connect()
        let path: String = try client.open(image).path + "/big"
        let script: String = """
            import os, sys
            file = os.open(sys.argv[1], os.O_RDONLY)
            try:
                os.pread(file, 1 << 18, 0)
            except OSError:
                print("timed out", flush=True)
            print("read", len(os.pread(file, 4096, 3 << 20)), flush=True)
            """
        let reader: ProcessFixture = try ProcessFixture(
            ["python3", "-c", script, path], logFile: scratch.appending("reader"))
        #expect(Wait.until(.seconds(20)) { reader.log.contains("timed out") })
        // No chunk of the first read arrives, since that would end the memory of its failure too.
        while !reader.log.contains("read 4096"), !reader.log.contains("Error"), let at = try? client.miss(seconds: 1) {
            if Int(at.chunk) * GateImage.chunkSize >= 2 << 20 { try client.fill(at, image.chunk(Int(at.chunk))) }
        }
        #expect(reader.wait(atMost: .seconds(20)) == 0, "\(reader.log)")
    }
}
