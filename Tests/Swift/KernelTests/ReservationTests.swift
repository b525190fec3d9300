import ChunkCore
import Glibc
import Integrity
import LinuxSystem
import TestSupport
import Testing

/// Space that the gate allocates for chunks that have not arrived.
@Suite(.serialized, .enabled(if: KernelRequirement.shouldRun, "\(KernelRequirement.comment)"))
struct ReservationTests {
    let scratch: ScratchDirectory

    init() throws { scratch = try ScratchDirectory("reserved") }

    private func image(_ name: String, mebibytes: Int, seed: UInt64) throws -> (image: GateImage, big: [UInt8]) {
        var random = SeededGenerator(seed: seed)
        return try GateImage.random(name, chunks: (mebibytes << 20) / GateImage.chunkSize, using: &random, in: scratch)
    }

    /// The bytes that are lacking.
    private func reserve(_ image: GateImage, by client: GateClient) throws -> UInt64 {
        let key = ResidencyMap.Key(blob: SHA256.hash(image.blob), index: SHA256.hash(image.indexFile))
        let event = try client.ask(.reserve([key]))
        guard case .reply(0, let lacking, _) = event else { throw FixtureError("reserve: \(event)") }
        return lacking
    }

    private func leave(_ bytes: UInt64, on disk: LoopFileSystem) throws {
        try Command.run("sync", "-f", disk.path)
        try Command.run("fallocate", "-l", "\(try disk.availableBytes() - bytes)", disk.path + "/others")
        try Command.run("sync", "-f", disk.path)
    }

    @Test(arguments: LoopFileSystem.Kind.allCases)
    func reservedChunksAreWrittenOnAFullDisk(kind: LoopFileSystem.Kind) throws {
        let disk = try LoopFileSystem(kind, size: 64 << 20)
        let (image, big) = try image("image", mebibytes: 4, seed: 1)
        let gate = try RunningGate(scratch, state: disk.path + "/state")
        defer { gate.killAndUnmount() }
        let client = try gate.connect()
        let info = try client.open(image)
        let blob = try #require(info.blobs.first?.handle)
        #expect(try client.fill(.init(blob: blob, chunk: 0), image.chunk(0)) == .resident)
        #expect(try reserve(image, by: client) == 0)
        #expect(try client.counters()[.reservedBytes] == UInt64(big.count - image.chunk(0).count))
        try leave(8 << 20, on: disk)
        // btrfs frees blocks with each commit.
        for _ in 1...3 { try disk.fill() }
        #expect(try reserve(image, by: client) == 0, "the space is already allocated")
        for chunk in (1..<image.index.count).reversed() {
            try #require(try client.fill(.init(blob: blob, chunk: UInt32(chunk)), image.chunk(chunk)) == .resident)
            if chunk % 16 == 1 { try client.awaitSync(of: blob) }
        }
        #expect(try File(path: info.path + "/big", flags: O_RDONLY).contents(limit: 1 << 30) == big)
        let counters = try client.counters()
        #expect([.syncErrors, .selfEvents, .reservedBytes].map { counters[$0] ?? 0 } == [0, 0, 0], "\(counters)")
        try disk.empty()
        #expect(try Wait.until(.seconds(20)) { try image.durable(gate.state).isComplete })
    }

    /// ext4 cannot allocate for a file without extents, like a file system without fallocate(2).
    @Test(arguments: [(LoopFileSystem.Kind.ext4, true), (.xfs, true), (.btrfs, true), (.ext4, false)])
    func twoImagesCannotHaveTheSameSpace(kind: LoopFileSystem.Kind, canAllocate: Bool) throws {
        let disk = try LoopFileSystem(kind, size: 64 << 20)
        let images = try [1, 2].map { try image("image\($0)", mebibytes: 4, seed: $0).image }
        let gate = try RunningGate(scratch, state: disk.path + "/state")
        defer { gate.killAndUnmount() }
        let client = try gate.connect()
        for image in images {
            _ = try client.open(image, mount: false)
            if !canAllocate { try Command.run("chattr", "-e", image.blobDirectory(gate.state) + "/data") }
        }
        try leave(try FileSystemSpace(at: disk.path).total / 8 + 6 << 20, on: disk)
        #expect(try reserve(images[0], by: client) == 0)
        #expect(((1 << 20)...(3 << 20)).contains(try reserve(images[1], by: client)))
        #expect(try client.counters()[.reservedBytes] == (canAllocate ? 4 << 20 : 0), "a refusal takes nothing")
        _ = try client.ask(.removeImage(manifest: images[0].digest))
        #expect(try Wait.until(.seconds(20)) { try reserve(images[1], by: client) == 0 })
    }

    @Test func anImageThatExceedsTheDiskIsToldApart() throws {
        let disk = try LoopFileSystem(.ext4, size: 8 << 20)
        let (image, _) = try image("image", mebibytes: 8, seed: 3)
        let gate = try RunningGate(scratch, state: disk.path + "/state")
        defer { gate.killAndUnmount() }
        let client = try gate.connect()
        _ = try client.open(image, mount: false)
        #expect(try reserve(image, by: client) == GateProtocol.exceedsDisk)
    }
}
