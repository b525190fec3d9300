import ChunkCore
import Glibc
import LinuxSystem
import TestSupport
import Testing

/// The gate when the machine has no more descriptors, threads, disk quota or blocks: an error for the request that
/// needs one, and no other harm.
@Suite(.serialized, .enabled(if: KernelRequirement.shouldRun, "\(KernelRequirement.comment)"))
struct ShortageTests {
    let scratch: ScratchDirectory
    let image: GateImage
    let big: [UInt8]

    init() throws {
        scratch = try ScratchDirectory("shortage")
        var random = SeededGenerator(seed: 37)
        (image, big) = try GateImage.random("image", chunks: 12, using: &random, in: scratch)
    }

    private func expectRight(
        _ client: GateClient, _ path: String, location: SourceLocation = #_sourceLocation
    ) throws {
        let readers = try Readers(1, path: path + "/big", offset: 0, length: big.count)
        try client.serve(image) { readers.finished == 1 }
        #expect(try readers.wait() == [.bytes(big)], sourceLocation: location)
    }

    @Test(.engines("fanotify"))
    func withoutDescriptorsAReadFailsAndTheNextOneSucceeds() throws {
        let gate = try RunningGate(scratch)
        defer { gate.killAndUnmount() }
        let client = try gate.connect()
        let info = try client.open(image)
        let blob = try #require(info.blobs.first?.handle)
        for chunk in 0..<2 { try client.fill(.init(blob: blob, chunk: UInt32(chunk)), image.chunk(chunk)) }
        let worker = try gate.child()
        func limit(_ arguments: String...) throws -> String {
            try Command("prlimit", ["--pid", "\(worker)"] + arguments).require()
        }
        let usual = try limit("--nofile", "--output=SOFT", "--noheadings").filter(\.isNumber)
        // Numbers below this are taken: an event gets the next one.
        _ = try limit("--nofile=5:")
        #expect(try Readers(1, path: info.path + "/big", offset: 0, length: 4096).wait() == [.failed(EIO)])
        _ = try limit("--nofile=\(usual):")
        try expectRight(client, info.path)
        #expect(try client.counters()[.denied, default: 0] > 0)
        #expect(try gate.child() == worker)
    }

    @Test func aChunkdThatFindsNoThreadIsTurnedAwayAndServedTheNextTime() throws {
        let gate = try RunningGate(scratch)
        defer { gate.killAndUnmount() }
        let first = try gate.connect()
        let path = try first.open(image).path
        first.close()
        #expect(first.waitClosed())
        let shortage = try SystemCallFault(
            .error("EAGAIN"), of: ["clone", "clone3"], inThreads: "accept", of: try gate.child())
        #expect(throws: (any Error).self) { try GateClient(path: gate.socket) }
        shortage.end()
        #expect(shortage.hasFailed)
        #expect(Wait.until(.seconds(20)) { gate.process.log.contains("accepting chunkd failed") })
        try expectRight(try gate.connect(), path)
    }

    @Test func aUsedUpQuotaIsAnErrorForTheChunkAndSaysSo() throws {
        let disk = try LoopFileSystem(.btrfs, size: 256 << 20)
        let state = disk.path + "/state"
        for command in [["quota", "enable", disk.path], ["subvolume", "create", state]] {
            try Command("btrfs", command).require()
        }
        let gate = try RunningGate(scratch, state: state)
        defer { gate.killAndUnmount() }
        let client = try gate.connect()
        let info = try client.open(image)
        // Now: btrfs sets much more aside for new files than they take in the end.
        try Command("btrfs", ["qgroup", "limit", "400K", state]).require()
        let blob = try #require(info.blobs.first?.handle)
        var refusal: UInt32 = 0
        for chunk in 0..<UInt32(image.index.count) where refusal == 0 {
            let at = GateProtocol.ChunkAddress(blob: blob, chunk: chunk)
            try client.startFill(at, image.chunk(Int(chunk)), slot: 0)
            refusal = try client.event { event, _ in
                if case .filled(at, 0, _, let errno) = event { errno } else { nil }
            }
        }
        #expect(refusal == UInt32(EDQUOT))
        #expect(Wait.until(.seconds(20)) { gate.process.log.contains("quota for \(state)") })
        try Command("btrfs", ["qgroup", "limit", "none", state]).require()
        try expectRight(client, info.path)
        try client.unmount(image)
        gate.stop()
    }

    @Test func withoutSpaceAtAnyStepAnImageIsRefusedOrRight() throws {
        let gate = try RunningGate(scratch)
        defer { gate.killAndUnmount() }
        let client = try gate.connect()
        var steps = 0
        for call in ["mkdir", "pwrite64", "fallocate", "ftruncate", "rename", "fsync"] {
            // Fewer of each make an image.
            for number in 1...20 {
                guard try isRefusedOrRight(gate, client, without: call, number) else { break }
                steps += 1
            }
        }
        #expect(steps > 10)
        let counters = try client.counters()
        #expect(counters[.unguardedMounts] == 0 && counters[.selfEvents] == 0)
    }

    /// Has the gate take an image in, while its `number`-th such call finds no space. False when it makes fewer.
    private func isRefusedOrRight(
        _ gate: RunningGate, _ client: GateClient, without call: String, _ number: Int
    ) throws -> Bool {
        let step = "without space at \(call) \(number)"
        let shortage = try SystemCallFault(
            .error("ENOSPC"), at: number, of: [call], inThreads: "admin", of: try gate.child())
        let answer = try client.ask(
            .openImage(manifest: image.digest, mount: true, blobCount: 1), try image.files())
        shortage.end()
        if case .reply(let errno, _, let message) = answer { #expect(errno == UInt32(ENOSPC), "\(step): \(message)") }
        // With room again it is as if nothing had been.
        try expectRight(client, try client.open(image).path)
        try client.unmount(image)
        guard case .reply(0, let bytes, _) = try client.ask(.removeImage(manifest: image.digest)), bytes > 0 else {
            throw FixtureError("not removed \(step)")
        }
        for part in ["images", "blobs"] {
            #expect(try storedEntries("\(gate.state)/gate/\(part)").isEmpty, "\(part) \(step)")
        }
        return shortage.hasFailed
    }
}
