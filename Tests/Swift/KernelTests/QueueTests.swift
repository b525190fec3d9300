import ChunkCore
import Glibc
import LinuxSystem
import TestSupport
import Testing

/// The kernel lets a reader go on, with zeros, when the queue of its group is full.
@Suite(.serialized, .enabled(if: KernelRequirement.shouldRun, "\(KernelRequirement.comment)"))
struct QueueTests {
    private static let limit = "/proc/sys/fs/fanotify/max_queued_events"

    private func setLimit(_ bytes: [UInt8]) throws {
        let file = try File(path: Self.limit, flags: O_WRONLY)
        try retrying("write", Self.limit) { write(file.descriptor, bytes, bytes.count) }
    }

    @Test func moreReadersThanTheKernelsQueueHoldsGetTheirBytes() throws {
        let scratch = try ScratchDirectory("queue")
        var random = SeededGenerator(seed: 19)
        let (image, big) = try GateImage.random("image", chunks: 100, using: &random, in: scratch)
        let before = try readProcFile(Self.limit)
        try setLimit(Array("8\n".utf8))
        defer { try? setLimit(before) }
        let gate = try RunningGate(scratch)
        defer { gate.killAndUnmount() }
        let client = try gate.connect()
        let path = try client.open(image).path + "/big"
        let worker = try gate.child()
        kill(worker, SIGSTOP)
        let readers = try (0..<100).map {
            try Readers(1, path: path, offset: UInt64($0 * GateImage.chunkSize), length: 4096)
        }
        #expect(!Wait.until(.seconds(1)) { readers.contains { $0.finished > 0 } }, "a reader was let through")
        kill(worker, SIGCONT)
        try client.serve(image) { readers.allSatisfy { $0.finished == 1 } }
        for (number, reader) in readers.enumerated() {
            let start = number * GateImage.chunkSize
            #expect(try reader.wait() == [.bytes(Array(big[start..<start + 4096]))])
        }
    }
}
