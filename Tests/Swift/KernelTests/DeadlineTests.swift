import ChunkCore
import Glibc
import LinuxSystem
import TestSupport
import Testing

/// A read that gets no bytes fails after one deadline, whatever requests the kernel makes of it.
@Suite(.serialized, .enabled(if: KernelRequirement.shouldRun, "\(KernelRequirement.comment)"))
struct DeadlineTests {
    let scratch: ScratchDirectory
    let image: GateImage
    let big: [UInt8]

    init() throws {
        scratch = try ScratchDirectory("deadline")
        var random = SeededGenerator(seed: 11)
        (image, big) = try GateImage.random("image", chunks: 64, using: &random, in: scratch)
    }

    /// Of the deadline of a second: a tick of the gate, and what a busy machine takes to start a program.
    private static let most = Duration.milliseconds(1900)

    private func gate(_ arguments: String...) throws -> RunningGate {
        try RunningGate(scratch, arguments: arguments)
    }

    @Test func onePageAMebibyteAndAMappingFailAfterOneDeadline() throws {
        let gate = try gate("--deadline", "1s", "--agent-away-deadline", "60s")
        let client = try gate.connect()
        let path = try client.open(image).path + "/big"
        let clock = ContinuousClock()
        for size in ["4k", "1M"] {
            var status: Int32 = 0
            let time = try clock.measure {
                status = try Command("dd", ["if=\(path)", "of=/dev/null", "bs=\(size)", "count=1"]).run().status
            }
            #expect(status == 1, "bs=\(size)")
            #expect(time > .milliseconds(900) && time < Self.most, "bs=\(size)")
            // The next read is a new one.
            usleep(UInt32(1000 * 1100))
        }
        let file = try File(path: path, flags: O_RDONLY)
        let map = try #require(mmap(nil, big.count, PROT_READ, MAP_SHARED, file.descriptor, 0))
        defer { munmap(map, big.count) }
        let copy = try File.memory(name: "copy")
        var (written, code): (Int, Int32) = (0, 0)
        let time = clock.measure {
            written = pwrite(copy.descriptor, map + (2 << 20), 4096, 0)
            code = errno
        }
        #expect(written == -1 && code == EFAULT)
        #expect(time > .milliseconds(900) && time < Self.most, "mapping")
    }

    @Test func aReaderThatTheGateCannotSeeHasOneDeadlineToo() throws {
        // The gate in a process namespace of its own, as in a container: processes outside have number 0 there.
        let program = scratch.appending("contained")
        try File(path: program, flags: O_CREAT | O_WRONLY, mode: 0o755).writeAll(
            Array("#!/bin/sh\nexec unshare --pid --fork --kill-child \(Programs.path("chunkgate")) \"$@\"\n".utf8),
            at: 0)
        let gate = try RunningGate(
            scratch, program: program, arguments: ["--deadline", "1s", "--agent-away-deadline", "60s"])
        defer { gate.killAndUnmount() }
        let client = try gate.connect()
        let path = try client.open(image).path + "/big"
        let started = Monotonic.now
        let readers = try Readers(1, path: path, offset: 0, length: 1 << 20)
        _ = try client.miss()
        guard case .blocked(let blocked) = try client.ask(.listBlocked) else { throw FixtureError("no list") }
        #expect(blocked.first?.pid == 0)
        #expect(try readers.wait() == [.failed(EIO)])
        #expect(Monotonic.now.milliseconds(since: started) < 1900)
    }

    @Test func processesThatWaitForOnePageFailTogether() throws {
        let gate = try gate("--deadline", "1s", "--agent-away-deadline", "60s")
        let client = try gate.connect()
        let path = try client.open(image).path + "/big"
        let started = Monotonic.now
        let readers = try (0..<6).map {
            try ProcessFixture(
                ["dd", "if=\(path)", "of=/dev/null", "bs=4k", "count=1"], logFile: scratch.appending("dd-\($0)"))
        }
        for reader in readers { #expect(reader.wait(atMost: .seconds(20)) == 1) }
        #expect(Monotonic.now.milliseconds(since: started) < 2500, "one after the other they would take six seconds")
    }

    @Test func aReadWhoseChunksFailSlowlyStillHasOneDeadline() throws {
        let gate = try gate("--deadline", "3s", "--agent-away-deadline", "60s")
        let client = try gate.connect()
        let path = try client.open(image).path + "/big"
        let started = Monotonic.now
        let readers = try Readers(1, path: path, offset: 0, length: 1 << 20)
        // As a chunkd whose registry does not answer: each chunk fails 1.5 s after it was asked for.
        while readers.finished == 0, let wanted = try? client.miss(seconds: 1) {
            let end = Monotonic.now.adding(milliseconds: 1500)
            _ = Wait.until(.seconds(2)) { Monotonic.now > end || readers.finished == 1 }
            try client.send(.fail(at: wanted, errno: UInt32(EIO)))
        }
        #expect(try readers.wait() == [.failed(EIO)])
        let time = Monotonic.now.milliseconds(since: started)
        #expect(time < 4500, "each of its requests had a deadline of its own")
    }

    @Test func aReadOnALoopDeviceThatFailsInItsMiddleHasOneDeadline() throws {
        let gate = try gate("--engine", "loop", "--deadline", "4s", "--agent-away-deadline", "60s")
        defer { gate.killAndUnmount() }
        let client = try gate.connect()
        let info = try client.open(image)
        let blob = try #require(info.blobs.first?.handle)
        let started = Monotonic.now
        let readers = try Readers(1, path: info.path + "/big", offset: 0, length: 1 << 20)
        _ = try client.miss()
        // The first chunk gets no answer. The kernel asks for it again when the others have failed.
        usleep(2_500_000)
        for chunk in UInt32(1)..<32 { try client.send(.fail(at: .init(blob: blob, chunk: chunk), errno: UInt32(EIO))) }
        #expect(try readers.wait() == [.failed(EIO)])
        #expect(Monotonic.now.milliseconds(since: started) < 6000, "its first page had a deadline of its own")
    }

    @Test func aReadAfterAFailedOneGetsItsBytesWhenTheyComeAgain() throws {
        let gate = try gate("--deadline", "1s", "--agent-away-deadline", "60s")
        let client = try gate.connect()
        let path = try client.open(image).path + "/big"
        #expect(try Readers(1, path: path, offset: 0, length: 1 << 20).wait() == [.failed(EIO)])
        // The source is back: a chunk arrives, and reads of the blob wait again.
        let wanted = try client.miss()
        try client.fill(wanted, image.chunk(Int(wanted.chunk)))
        let again = try Readers(1, path: path, offset: 0, length: big.count)
        try client.serve(image) { again.finished == 1 }
        #expect(try again.wait() == [.bytes(big)])
    }

    @Test func timeWithoutChunkdIsNotHeldAgainstAReaderOnceItIsBack() throws {
        let gate = try gate("--deadline", "2s", "--agent-away-deadline", "60s")
        let first = try gate.connect()
        let path = try first.open(image).path + "/big"
        first.close()
        #expect(first.waitClosed())
        let readers = try Readers(8, path: path, offset: 0, length: 4096)
        // Longer than the deadline with chunkd; nothing tells that time has passed but time.
        usleep(3_000_000)
        let second = try gate.connect()
        // In this time chunkgate checks the deadlines three times. A reader that chunkd's arrival would deny is denied
        // by now.
        usleep(750_000)
        #expect(readers.finished == 0)
        try second.serve(image) { readers.finished == 8 }
        #expect(try readers.wait().allSatisfy { $0 == .bytes(Array(big[..<4096])) })
        #expect(try second.counters()[.deniedDeadline] == 0)
    }

    @Test func aWorkerThatDiesOverAndOverStillDeniesAReaderInTime() throws {
        let gate = try gate("--deadline", "2s", "--agent-away-deadline", "3s")
        let client = try gate.connect()
        let path = try client.open(image).path + "/big"
        let started = Monotonic.now
        let readers = try Readers(1, path: path, offset: 0, length: 4096)
        _ = try client.miss()
        client.close()
        #expect(client.waitClosed())
        let ended = try Wait.until(.seconds(20)) {
            let worker = try gate.connect()
            // Each lives for less than any deadline.
            usleep(600_000)
            kill(try gate.child(), SIGKILL)
            #expect(worker.waitClosed())
            return readers.finished == 1
        }
        #expect(ended)
        #expect(try readers.wait() == [.failed(EIO)])
        #expect(Monotonic.now.milliseconds(since: started) < 9000)
    }
}
