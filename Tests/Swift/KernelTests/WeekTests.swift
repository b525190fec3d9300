import ChunkCore
import Glibc
import LinuxSystem
import TestSupport
import Testing

/// Ordinary operations one after the other: each reads right by itself, and must after all others too.
@Suite(.serialized, .enabled(if: KernelRequirement.shouldRun, "\(KernelRequirement.comment)"))
struct WeekTests {
    private struct Item {
        let image: GateImage
        let big: [UInt8]
    }

    let scratch: ScratchDirectory
    private let items: [Item]

    init() throws {
        scratch = try ScratchDirectory("week")
        var random = SeededGenerator(seed: 11)
        var items: [Item] = []
        for number in 0..<3 {
            let (image, big) = try GateImage.random("image-\(number)", chunks: 12, using: &random, in: scratch)
            items.append(Item(image: image, big: big))
        }
        self.items = items
    }

    /// Mounts an image and compares `part` of its file with the source.
    private func read(
        _ item: Item, _ client: GateClient, part: Range<Int>? = nil, location: SourceLocation = #_sourceLocation
    ) throws {
        let info = try client.open(item.image)
        let part = part ?? 0..<item.big.count
        let readers = try Readers(
            2, path: info.path + "/big", offset: UInt64(part.lowerBound), length: part.count)
        // The kernel may still read ahead in the other images.
        var images: [UInt32: GateImage] = [:]
        for other in items {
            let known = GateProtocol.Request.openImage(manifest: other.image.digest, mount: false, blobCount: 1)
            if case .image(let info) = try client.ask(known) { images[info.blobs[0].handle] = other.image }
        }
        try client.serve({ images[$0] }) { readers.finished == 2 }
        #expect(
            try readers.wait().allSatisfy { $0 == .bytes(Array(item.big[part])) }, sourceLocation: location)
    }

    private func close(_ item: Item, _ client: GateClient) throws {
        #expect(try client.ask(.closeImage(manifest: item.image.digest)) == .reply(errno: 0, value: 0, message: ""))
    }

    private func remove(_ item: Item, _ client: GateClient) throws -> UInt64 {
        guard case .reply(0, let bytes, _) = try client.ask(.removeImage(manifest: item.image.digest)) else {
            throw FixtureError("the image was not removed")
        }
        return bytes
    }

    /// Has the worker replaced, by an upgrade or by a crash, and connects to the next.
    private func replace(_ gate: RunningGate, _ client: GateClient, crash: Bool) throws -> GateClient {
        let worker = try gate.child()
        kill(crash ? worker : gate.process.pid, crash ? SIGKILL : SIGHUP)
        #expect(client.waitClosed())
        #expect(Wait.until(.seconds(20)) { (try? gate.child()).map { $0 != worker } ?? false })
        return try gate.connect()
    }

    @Test(arguments: [false, true])
    func whatIsRemovedAndPulledAgainAfterAnUpgradeReadsRight(crash: Bool) throws {
        let disk = try LoopFileSystem(.ext4, size: 64 << 20)
        let gate = try RunningGate(scratch, state: disk.path + "/state")
        defer { gate.killAndUnmount() }
        var client = try gate.connect()
        for item in items { try read(item, client, part: 0..<3 * GateImage.chunkSize) }
        client = try replace(gate, client, crash: crash)
        for item in items { try read(item, client, part: 0..<5 * GateImage.chunkSize) }

        // Evicted: the space is there for others.
        let used = try FileSystemSpace(at: disk.path).free
        try close(items[0], client)
        let freed = try remove(items[0], client)
        #expect(freed >= UInt64(5 * GateImage.chunkSize))
        let isFree = Wait.until(.seconds(20)) {
            ((try? FileSystemSpace(at: disk.path).free) ?? 0) >= used + UInt64(5 * GateImage.chunkSize)
        }
        #expect(isFree, "df does not show what was freed")

        // Pulled again, in part and whole, over two more replacements and a stop.
        try read(items[0], client, part: 0..<2 * GateImage.chunkSize)
        client = try replace(gate, client, crash: !crash)
        for item in items { try read(item, client) }
        for item in items { try close(item, client) }
        client.close()
        kill(gate.process.pid, SIGTERM)
        #expect(gate.process.wait(atMost: .seconds(20)) == 0)
        let next = try RunningGate(scratch, state: disk.path + "/state")
        defer { next.killAndUnmount() }
        let last = try next.connect()
        for item in items { try read(item, last) }
        let counters = try last.counters()
        #expect(counters[.selfEvents] == 0)
        #expect(counters[.integrityGaps] == 0)
        #expect(counters[.unguardedMounts] == 0)
        for item in items {
            try close(item, last)
            _ = try remove(item, last)
        }
        #expect(try storedEntries(disk.path + "/state/gate/blobs").isEmpty)
    }
}
