import ChunkCore
import Glibc
import LinuxSystem
import TestSupport
import Testing

/// The gate's worker dies after it has read an event, and before it has learned which file the event is for.
@Suite(.serialized, .enabled(if: KernelRequirement.shouldRun, "\(KernelRequirement.comment)"))
struct UnidentifiedEventTests {
    private static let place = 4 * GateImage.chunkSize

    let scratch: ScratchDirectory
    let image: GateImage
    let other: GateImage
    let expected: [Readers.Outcome]

    init() throws {
        scratch = try ScratchDirectory("unidentified")
        var random = SeededGenerator(seed: 31)
        let big: [UInt8]
        (image, big) = try GateImage.random("image", chunks: 16, using: &random, in: scratch)
        other = try GateImage.random("other", chunks: 16, using: &random, in: scratch).image
        expected = [.bytes(Array(big[Self.place..<Self.place + 4096]))]
    }

    private func start() throws -> RunningGate {
        try RunningGate(scratch, arguments: ["--shards", "1", "--engine", "fanotify"])
    }

    /// Kills the worker at the event of a new reader. Returns that reader.
    private func killWorker(of gate: RunningGate, reading path: String) throws -> Readers {
        let worker = try gate.child()
        let death = try SystemCallFault(.kill, of: ["fstat", "newfstatat"], inThreads: "shard-", of: worker)
        defer { death.end() }
        let reader = try Readers(1, path: path, offset: UInt64(Self.place), length: 4096)
        try #require(Wait.until(.seconds(20)) { ProcessFixture.hasEnded(worker) }, "it did not get there")
        return reader
    }

    /// The images of a new worker, which has numbered their blobs anew.
    private func blobs(of images: [GateImage], _ client: GateClient) throws -> [UInt32: GateImage] {
        Dictionary(uniqueKeysWithValues: try images.map { (try #require(client.open($0).blobs.first).handle, $0) })
    }

    /// Linux repeats a denied read-ahead, but reads a page that a killed process has left only once.
    @Test func aReaderOfAPageThatAKilledProcessLeftGetsItsBytes() throws {
        let gate = try start()
        defer { gate.killAndUnmount() }
        let first = try gate.connect()
        let path = try first.open(image).path + "/big"
        _ = try first.open(other)
        let killed = try ProcessFixture(
            ["dd", "if=\(path)", "of=/dev/null", "bs=4096", "skip=\(Self.place / 4096)", "count=1"],
            logFile: scratch.appending("dd.log"))
        _ = try first.miss()
        killed.signal(SIGKILL)
        try #require(killed.wait(atMost: .seconds(20)) != nil)

        let reader = try killWorker(of: gate, reading: path)
        let second = try gate.connect()
        let images = try blobs(of: [image, other], second)
        try second.serve({ images[$0] }, until: { reader.finished == 1 })
        #expect(try reader.wait() == expected)
        let counters = try second.counters()
        #expect(counters[.staleDenied] == 0 && counters[.denied] == 0)
    }

    @Test func anotherImageWithoutASourceOnlyDelaysTheReader() throws {
        let gate = try start()
        defer { gate.killAndUnmount() }
        let first = try gate.connect()
        let path = try first.open(image).path + "/big"
        _ = try first.open(other)
        let reader = try killWorker(of: gate, reading: path)
        let second = try gate.connect()
        let images = try blobs(of: [image], second)
        try second.serve({ images[$0] }, until: { reader.finished == 1 })
        #expect(try reader.wait() == expected)
        #expect(try second.counters()[.staleDenied] == 1)
    }

    /// The new worker has all the data of the files that it serves, and the event is for none of them.
    @Test func aReaderOfAnImageThatCannotBeServedFails() throws {
        let gate = try start()
        defer { gate.killAndUnmount() }
        let path = try gate.connect().open(image).path + "/big"
        let data = image.blobDirectory(gate.state) + "/data"
        try #require(rename(data, scratch.appending("data")) == 0)
        let reader = try killWorker(of: gate, reading: path)
        #expect(try reader.wait() == [.failed(EIO)])
    }
}
