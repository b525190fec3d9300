import ChunkCore
import Glibc
import LinuxSystem
import TestSupport
import Testing

/// The gate on a file system that runs full, and that others have to live on too.
@Suite(.serialized, .enabled(if: KernelRequirement.shouldRun, "\(KernelRequirement.comment)"))
struct FullDiskTests {
    let scratch: ScratchDirectory
    let disk: LoopFileSystem
    private let floor: UInt64 = 4 << 20

    init() throws {
        scratch = try ScratchDirectory("full")
        disk = try LoopFileSystem(.ext4, size: 64 << 20)
    }

    /// Leaves so many bytes to users other than root.
    private func leave(_ bytes: UInt64) throws {
        let room = try disk.availableBytes()
        try #require(room > bytes)
        try Command.run("fallocate", "-l", "\(room - bytes)", disk.path + "/ballast")
    }

    private func image(_ chunks: Int) throws -> (image: GateImage, big: [UInt8]) {
        var random = SeededGenerator(seed: 8)
        return try GateImage.random("image", chunks: chunks, using: &random, in: scratch)
    }

    @Test func chunksStopBeforeTheLastBlocksAndWhatIsHereIsRead() throws {
        let (image, big) = try image(160)
        let gate = try RunningGate(scratch, state: disk.path + "/state")
        defer { gate.killAndUnmount() }
        let client = try gate.connect()
        let info = try client.open(image)
        let blob = try #require(info.blobs.first?.handle)
        try leave(8 << 20)
        var status = GateProtocol.FillStatus.resident
        var count = 0
        while status == .resident, count < image.index.count {
            status = try client.fill(.init(blob: blob, chunk: UInt32(count)), image.chunk(count))
            if status == .resident { count += 1 }
        }
        try #require(status == .writeFailed && count > 0, "root took the whole disk")
        #expect(try disk.availableBytes() > floor - 1 << 20, "nothing is left for others")
        let said = Wait.until(.seconds(20)) { gate.process.log.contains("the file system of \(disk.path)/state") }
        #expect(said, "\(gate.process.log.suffix(2000))")

        let here = try Readers(2, path: info.path + "/big", offset: 0, length: GateImage.chunkSize).wait()
        #expect(here.allSatisfy { $0 == .bytes(Array(big[..<GateImage.chunkSize])) })
        try retrying("unlink", "ballast") { unlink(disk.path + "/ballast") }
        #expect(try client.fill(.init(blob: blob, chunk: UInt32(count)), image.chunk(count)) == .resident)
    }

    @Test func whatWasWrittenIsRecordedAlthoughTheDiskIsFull() throws {
        let (image, _) = try image(12)
        let gate = try RunningGate(scratch, state: disk.path + "/state")
        defer { gate.killAndUnmount() }
        let client = try gate.connect()
        let blob = try #require(try client.open(image).blobs.first?.handle)
        #expect(try client.fill(.init(blob: blob, chunk: 3), image.chunk(3)) == .resident)
        // As root, to the last block, those reserved for root included.
        try disk.fill()
        let isDurable = try Wait.until(.seconds(20)) { try image.durable(gate.state).isResident(3) }
        #expect(isDurable, "\(gate.process.log.suffix(2000))")
        #expect(try client.counters()[.syncErrors] == 0)
    }

    @Test func anImageThatDoesNotFitIsRefusedAndLeavesNothingBehind() throws {
        // Targets of symbolic links lie in the bootstrap: 10 MiB of it.
        let tree = try scratch.makeDirectory("links")
        try File(path: tree + "/file", flags: O_CREAT | O_WRONLY, mode: 0o644).writeAll([1, 2, 3], at: 0)
        let target = String(repeating: "x", count: 3800)
        for number in 0..<2600 { try retrying("symlink") { symlink(target, "\(tree)/\(number)") } }
        let image = try GateImage(tree: tree, in: scratch)
        let gate = try RunningGate(scratch, state: disk.path + "/state")
        defer { gate.killAndUnmount() }
        let client = try gate.connect()
        try leave(floor + 1 << 20)
        let before = try disk.availableBytes()
        let open = GateProtocol.Request.openImage(manifest: image.digest, mount: true, blobCount: 1)
        guard case .reply(let errno, _, let message) = try client.ask(open, try image.files()) else {
            Issue.record("a bootstrap of \(image.bootstrap.count) bytes was taken in")
            return
        }
        #expect(errno == UInt32(ENOSPC) && message.contains(disk.path), "\(message)")
        #expect(try disk.availableBytes() + 1 << 20 > before)
    }
}
