import ChunkCore
import FoundationEssentials
import Glibc
import LinuxSystem
import TestSupport
import Testing

/// The gate on a disk whose power goes while it fills: docs/internals/formats/store.md, "Residency map".
@Suite(.serialized, .enabled(if: KernelRequirement.shouldRun, "\(KernelRequirement.comment)"))
struct PowerCutTests {
    private struct Sample {
        let image: GateImage
        let big: [UInt8]
    }
    private let scratch: ScratchDirectory
    private let seed: UInt64

    init() throws {
        scratch = try ScratchDirectory("power")
        seed = SeededGenerator.seedOfThisRun(environment: ProcessInfo.processInfo.environment)
    }

    @Test(arguments: LoopFileSystem.Kind.allCases)
    func whatTheMapCallsResidentIsThereWhenThePowerComesBack(_ kind: LoopFileSystem.Kind) throws {
        print("seed \(seed) (CHUNKD_TEST_SEED repeats it)")
        var random = SeededGenerator(seed: seed)
        let samples = try (0..<6).map { number in
            let chunks = Int.random(in: 3...24, using: &random)
            let (image, big) = try GateImage.random("\(number)", chunks: chunks, using: &random, in: scratch)
            return Sample(image: image, big: big)
        }
        let disk = try FaultyDisk(kind, size: 64 << 20, seed: seed)
        defer { disk.remove() }
        // In the first round the power goes when all is done, which says how many writes that takes.
        var commands = 0
        for round in 0..<4 {
            let state = disk.path + "/state-\(round)"
            let last = round == 0 ? nil : Int.random(in: 1...max(1, commands), using: &random)
            let fullyCached = try fill(samples, state, on: disk, cutAfter: last, using: &random)
            let cut = try #require(disk.cut)
            if round == 0 {
                commands = cut.commands
                #expect(fullyCached == samples.count)
            }
            print(
                "\(kind), power cut after \(cut.commands) of about \(commands) writes: \(fullyCached) images complete,",
                "\(cut.keptSectors) of \(cut.unflushedSectors) unflushed sectors kept")
            try disk.remount()
            try check(samples, state, complete: fullyCached)
        }
    }

    @Test func aMachineThatBootsAgainHasItsContainersAndTheirImages() throws {
        var random = SeededGenerator(seed: seed)
        let (image, big) = try GateImage.random("container", chunks: 12, using: &random, in: scratch)
        let disk = try FaultyDisk(.ext4, size: 64 << 20, seed: seed)
        defer { disk.remove() }
        let state = disk.path + "/state"
        let root = try scratch.makeDirectory("root")
        // A container's root file system, on the image and on what it has written.
        func run(_ client: GateClient) throws {
            let (lower, snapshot) = (try client.open(image).path, state + "/gate/snapshots/1")
            let layers = "lowerdir=\(lower),upperdir=\(snapshot)/fs,workdir=\(snapshot)/work"
            try Command.run("mount", "-t", "overlay", "overlay", "-o", layers, root)
        }
        func read(_ client: GateClient, _ count: Int) throws {
            let readers = try Readers(1, path: root + "/big", offset: 0, length: count)
            try client.serve(image) { readers.finished == 1 }
            #expect(try readers.wait() == [.bytes(Array(big[..<count]))])
        }

        let first = try RunningGate(scratch, state: state)
        defer { first.killAndUnmount() }
        let client = try first.connect()
        _ = try client.open(image)
        let made = try first.connectSnapshotter().ask(.makeSnapshot(id: 1, like: .image(image.digest)))
        #expect(made == .reply(errno: 0, value: 0, message: ""))
        try run(client)
        try read(client, 4 * GateImage.chunkSize)
        try Directory.replaceFile(root + "/written", [1, 2, 3])
        try Command.run("sync", "--file-system", disk.path)
        // The power goes while it reads and writes on.
        try disk.cutPower()
        try? Directory.replaceFile(root + "/lost", [4])
        _ = try Command("sync", ["--file-system", disk.path]).run()
        #expect(disk.cut != nil)
        first.killAndUnmount()
        try disk.remount()

        let second = try RunningGate(scratch, state: state)
        defer { second.killAndUnmount() }
        let next = try second.connect()
        #expect(try second.connectSnapshotter().ask(.listSnapshots(after: 0)) == .snapshots([1]))
        try run(next)
        #expect(try File(path: root + "/written", flags: O_RDONLY).contents(limit: 10) == [1, 2, 3])
        try read(next, big.count)
        let counters = try next.counters()
        #expect(counters[.integrityGaps] == 0 && counters[.taintedImages] == 0)
    }

    /// Brings every chunk, in random order, until the power goes; how many images were complete on disk by then.
    private func fill(
        _ samples: [Sample], _ state: String, on disk: FaultyDisk, cutAfter last: Int?,
        using random: inout SeededGenerator
    ) throws -> Int {
        let gate = try RunningGate(scratch, state: state)
        defer { gate.killAndUnmount() }
        let client = try gate.connect()
        let handles = try samples.map { try #require(try client.open($0.image, mount: false).blobs.first).handle }
        var work = zip(samples, handles).flatMap { sample, handle in
            (0..<sample.image.index.count).map { (sample.image, handle, $0) }
        }
        work.shuffle(using: &random)
        try disk.cutPower(after: last ?? 1_000_000)
        var left = work.count
        for (image, handle, chunk) in work where left > 0 {
            left -= 1
            // Either is right on a disk that is gone: the page cache takes writes for a while.
            let status = try client.fill(.init(blob: handle, chunk: UInt32(chunk)), image.chunk(chunk))
            #expect(status == .resident || status == .writeFailed)
            // A copy onto itself has the gate sync, so that cuts also meet the maps of incomplete images.
            if left % 12 == 6 {
                try client.send(
                    .copy(
                        to: .init(blob: handle, chunk: UInt32(chunk)), from: .init(blob: handle, chunk: UInt32(chunk))))
            }
            // Some more, for a gate that goes on as if nothing were.
            if disk.cut != nil { left = min(left, 8) }
        }
        func fullyCached() throws -> Int { Int(try client.counters()[.graduations] ?? 0) }
        let ended = try Wait.until(.seconds(20)) { try disk.cut != nil || fullyCached() == samples.count }
        #expect(ended, "neither cut nor complete")
        try disk.cutPower()
        // The disk notices the cut at its next write, and nothing may be dirty.
        try? Directory.replaceFile(state + "/lost", [1])
        // The status is that of the lost disk, so it does not matter.
        _ = try Command("sync", ["--file-system", disk.path]).run()
        return try fullyCached()
    }

    /// A new gate on what the medium holds: what its maps call resident is right, and the rest can be had.
    private func check(_ samples: [Sample], _ state: String, complete: Int) throws {
        let durable = try samples.map { try $0.image.durable(state) }
        #expect(durable.filter(\.isComplete).count >= complete, "complete and synced, and yet lost")
        let gate = try RunningGate(scratch, state: state)
        defer { gate.killAndUnmount() }
        let client = try gate.connect()
        var absent = 0
        for (sample, map) in zip(samples, durable) {
            let info = try client.open(sample.image)
            let blob = try #require(info.blobs.first?.handle)
            #expect(try client.residency(blob) == map.bits)
            let (checked, bad) = try client.verify(blob)
            #expect(checked == map.residentCount && bad.isEmpty, "chunks \(bad) are not what the map says")
            absent += map.chunkCount - map.residentCount
            let readers = try Readers(1, path: info.path + "/big", offset: 0, length: sample.big.count)
            try client.serve(sample.image) { readers.finished == 1 }
            #expect(try readers.wait() == [.bytes(sample.big)])
        }
        let counters = try client.counters()
        #expect(counters[.fills] == UInt64(absent), "what was there was fetched again")
        #expect(counters[.selfEvents] == 0 && counters[.integrityGaps] == 0)
        for sample in samples {
            let closed = try client.ask(.closeImage(manifest: sample.image.digest))
            #expect(closed == .reply(errno: 0, value: 0, message: ""))
        }
        gate.stop()
    }
}
