import ChunkCore
import Glibc
import LinuxSystem
import TestSupport
import Testing

/// Bytes that change on the disk after they were verified, and are found by hashing them again.
@Suite(.serialized, .enabled(if: KernelRequirement.shouldRun, "\(KernelRequirement.comment)"))
struct DamageTests {
    let scratch: ScratchDirectory
    let image: GateImage
    let big: [UInt8]
    /// The chunk that is damaged.
    private let damaged = 5
    private var offset: Int { damaged * GateImage.chunkSize }
    private var right: Readers.Outcome { .bytes(Array(big[offset..<offset + GateImage.chunkSize])) }

    init() throws {
        scratch = try ScratchDirectory("damage")
        var random = SeededGenerator(seed: 7)
        (image, big) = try GateImage.random("image", chunks: 12, using: &random, in: scratch)
    }

    /// The part of the image that was here when it was mounted.
    enum Presence: CaseIterable {
        case partialWhenMounted, completedWhileMounted, completeWhenMounted
    }

    @Test(arguments: Presence.allCases)
    func aChunkFoundDamagedIsFetchedAgainByTheNextRead(_ presence: Presence) throws {
        let gate = try RunningGate(scratch)
        defer { gate.killAndUnmount() }
        let client = try gate.connect()
        let info = try open(client, gate, presence)
        let blob = try #require(info.blobs.first?.handle)
        try damage(gate)
        #expect(try readers(1, info).wait() != [right], "the damage is not seen through the mount")

        let found = try client.verify(blob)
        #expect(found.bad == [UInt32(damaged)])
        let told: [UInt8] = try client.event { event, number in
            if case .residencyBits(blob, _, let bits) = event, number == 0 { bits } else { nil }
        }
        #expect(told[damaged / 8] >> UInt8(damaged % 8) & 1 == 0, "chunkd goes on giving it to peers")
        #expect(try !image.durable(gate.state).isResident(damaged))

        let readers = try readers(3, info)
        #expect(try client.miss() == .init(blob: blob, chunk: UInt32(damaged)))
        #expect(readers.finished == 0, "a reader did not wait for right bytes")
        #expect(try client.fill(.init(blob: blob, chunk: UInt32(damaged)), image.chunk(damaged)) == .resident)
        #expect(try readers.wait().allSatisfy { $0 == right })
        #expect(try client.verify(blob).bad == [])
        #expect(try client.counters()[.selfEvents] == 0)
    }

    /// The first image is read through the gate for as long as it is mounted, the second one past it.
    @Test func imagesThatAreReadInDifferentWaysWaitForTheSameRightBytes() throws {
        let gate = try RunningGate(scratch, arguments: ["--engine", "fuse"])
        defer { gate.killAndUnmount() }
        let client = try gate.connect()
        let first = try open(client, gate, .completedWhileMounted)
        let second = try client.open(image.with(configuration: "{ }"))
        let blob = try #require(second.blobs.first?.handle)
        let data = image.blobDirectory(gate.state) + "/data"
        let isPast = { try LoopDevice.all().contains { $0.backing == data } }
        #expect(try isPast() && blob == first.blobs.first?.handle)
        try damage(gate)
        #expect(try client.verify(blob).bad == [UInt32(damaged)])
        let readers = try [readers(1, first), readers(1, second)]
        #expect(try client.miss() == .init(blob: blob, chunk: UInt32(damaged)))
        // A reader that does not wait would be done by now.
        usleep(100_000)
        #expect(try readers.allSatisfy { $0.finished == 0 } && !isPast())
        try client.fill(.init(blob: blob, chunk: UInt32(damaged)), image.chunk(damaged))
        for readers in readers { #expect(try readers.wait() == [right]) }
        #expect(try Wait.until(.seconds(20)) { try isPast() })
    }

    @Test func damageIsFoundAgainAfterTheWorkerWasReplaced() throws {
        let gate = try RunningGate(scratch)
        defer { gate.killAndUnmount() }
        let first = try gate.connect()
        let info = try open(first, gate, .completeWhenMounted)
        first.close()
        let worker = try gate.child()
        kill(gate.process.pid, SIGHUP)
        #expect(Wait.until(.seconds(20)) { (try? gate.child()).map { $0 != worker } ?? false })
        try damage(gate)
        let client = try gate.connect()
        let blob = try #require(try client.open(image).blobs.first?.handle)
        #expect(try client.verify(blob).bad == [UInt32(damaged)])
        let readers = try readers(1, info)
        try client.serve(image) { readers.finished == 1 }
        #expect(try readers.wait() == [right])
    }

    @Test(.engines("fanotify"))
    func aMountOfAReleaseThatSetNoMarkIsTaintedWhenDamageIsFound() throws {
        let gate = try RunningGate(scratch)
        defer { gate.killAndUnmount() }
        let client = try gate.connect()
        let info = try open(client, gate, .completeWhenMounted)
        let blob = try #require(info.blobs.first?.handle)
        try client.unmount(image)
        // A complete image was mounted like this, without a mark.
        try Mount.erofs(
            image: "\(gate.state)/gate/images/\(image.digest.hex)/bootstrap.erofs",
            devices: [image.blobDirectory(gate.state) + "/data"], at: info.path)
        #expect(try client.open(image).tainted == false)
        #expect(try readers(1, info).wait() == [right])

        try damage(gate)
        #expect(try client.verify(blob).bad == [UInt32(damaged)])
        let counters = try client.counters()
        #expect(counters[.integrityGaps] == 1 && counters[.taintedImages] == 1)
        #expect(try client.open(image).tainted, "its readers get damaged bytes, and the image is not tainted")
        #expect(gate.process.hasLogged("its reads cannot be intercepted"))

        // Mounted anew it is as any other.
        try client.unmount(image)
        #expect(try client.counters()[.taintedImages] == 0)
        #expect(try client.open(image).tainted == false)
        let readers = try readers(1, info)
        try client.serve(image) { readers.finished == 1 }
        #expect(try readers.wait() == [right])
    }

    private func open(
        _ client: GateClient, _ gate: RunningGate, _ presence: Presence
    ) throws -> GateProtocol.ImageInfo {
        let info = try client.open(image, mount: presence != .completeWhenMounted)
        let blob = try #require(info.blobs.first?.handle)
        let count = image.index.count - (presence == .partialWhenMounted ? 1 : 0)
        for chunk in 0..<count {
            #expect(try client.fill(.init(blob: blob, chunk: UInt32(chunk)), image.chunk(chunk)) == .resident)
        }
        let isDurable = try Wait.until(.seconds(20)) { try image.durable(gate.state).residentCount == count }
        #expect(isDurable)
        if presence == .partialWhenMounted { return info }
        #expect(try Wait.until(.seconds(20)) { try client.counters()[.graduations] == 1 })
        return try client.open(image)
    }

    /// Flips a bit behind the gate's back, as a disk would.
    private func damage(_ gate: RunningGate) throws {
        let file = try File(path: image.blobDirectory(gate.state) + "/data", flags: O_RDWR)
        let place = UInt64(offset + 77)
        let byte = try file.bytes(at: place, count: 1)
        try file.writeAll([byte[0] ^ 1], at: place)
        try file.dataSync()
    }

    /// Readers of the damaged chunk and nothing else.
    private func readers(_ count: Int, _ info: GateProtocol.ImageInfo) throws -> Readers {
        try Readers(count, path: info.path + "/big", offset: UInt64(offset), length: GateImage.chunkSize)
    }
}
