import ChunkCore
import Glibc
import LinuxSystem
import TestSupport
import Testing

/// A worker of the FUSE engines is replaced while requests wait.
@Suite(.serialized, .enabled(if: KernelRequirement.shouldRun, "\(KernelRequirement.comment)"))
struct EngineTakeoverTests {
    let scratch: ScratchDirectory
    let image: GateImage
    let big: [UInt8]

    init() throws {
        scratch = try ScratchDirectory("takeover")
        var random = SeededGenerator(seed: 53)
        (image, big) = try GateImage.random("image", chunks: 128, using: &random, in: scratch)
    }

    private func script(_ text: String) throws -> String {
        let path = scratch.appending("program")
        try File(path: path, flags: O_CREAT | O_WRONLY, mode: 0o755).writeAll(Array(text.utf8), at: 0)
        return path
    }

    /// chunkgate as on Linux before 6.9. A filter refuses each write(2) of 16 bytes, which is FUSE_NOTIFY_RESEND.
    private func withoutResend() throws -> String {
        try script(
            """
            #!/usr/bin/env python3
            import ctypes, os, struct, sys
            write = {"x86_64": 1, "aarch64": 64}[os.uname().machine]
            load, equal, end, refuse, allow = 0x20, 0x15, 6, 0x50016, 0x7FFF0000
            steps = [(load, 0, 0, 0), (equal, 0, 3, write), (load, 0, 0, 32), (equal, 0, 1, 16), (end, 0, 0, refuse), (end, 0, 0, allow)]
            code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *step) for step in steps))
            assert ctypes.CDLL(None).prctl(22, 2, struct.pack("HP", len(steps), ctypes.addressof(code)), 0, 0) == 0
            os.execv("\(Programs.path("chunkgate"))", sys.argv)
            """)
    }

    /// Kills the worker, and connects to the next one.
    private func replace(_ gate: RunningGate, _ client: GateClient) throws -> GateClient {
        kill(try gate.child(), SIGKILL)
        try #require(client.waitClosed(), "chunkd stays connected to a dead worker")
        return try gate.connect()
    }

    @Test(arguments: ["fuse", "loop", "tree"])
    func readsFromTheJournalGetTheirOwnBytes(_ engine: String) throws {
        let gate = try RunningGate(scratch, program: try withoutResend(), arguments: ["--engine", engine])
        defer { gate.killAndUnmount() }
        var client = try gate.connect()
        var reads: [(offset: Int, readers: Readers)] = []
        func read(_ path: String) throws {
            let offset = big.count / 16 * (reads.count + 1) / 4096 * 4096
            reads.append((offset, try Readers(1, path: path + "/big", offset: UInt64(offset), length: 4096)))
            try #require(try Wait.until(.seconds(20)) { try client.counters()[.blockedReaders] ?? 0 >= reads.count })
        }
        // Each image is mounted while reads of the others wait.
        let paths = try (0..<4).map { number in
            let path = try client.open(image.with(configuration: "\(number)")).path
            try read(path)
            return path
        }
        client = try replace(gate, client)
        for path in paths { try read(path) }
        try client.serve(image) { reads.allSatisfy { $0.readers.finished == 1 } }
        for (offset, readers) in reads { #expect(try readers.wait() == [.bytes(Array(big[offset..<offset + 4096]))]) }
    }

    @Test(arguments: ["fuse", "loop"])
    func aWorkerThatDiesInAnUnmountHoldsUpNoReader(_ engine: String) throws {
        let gate = try RunningGate(scratch, arguments: ["--engine", engine])
        defer { gate.killAndUnmount() }
        let client = try gate.connect()
        let other = try client.open(image.with(configuration: "other")).path
        // The unmount waits for this read-ahead, since the other image has the blob too.
        let ahead = "import os, sys; os.posix_fadvise(os.open(sys.argv[1], 0), 1 << 20, 4096, os.POSIX_FADV_WILLNEED)"
        try Command.run("python3", "-c", ahead, try client.open(image).path + "/big")
        _ = try client.miss()
        try client.send(.closeImage(manifest: image.digest), number: 7)
        let threads = "cat /proc/\(try gate.child())/task/*/stat || true"
        try #require(try Wait.until(.seconds(20)) { try Command.run("sh", "-c", threads).contains("(aside) D") })
        let next = try replace(gate, client)
        let readers = try Readers(1, path: other + "/big", offset: 0, length: big.count)
        try next.serve(image) { readers.finished == 1 }
        #expect(try readers.wait() == [.bytes(big)])
    }
}
