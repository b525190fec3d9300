import ChunkCore
import Glibc
import LinuxSystem
import TestSupport
import Testing

/// The gate's worker dies at the instants that matter, where kills by chance seldom meet it.
@Suite(.serialized, .enabled(if: KernelRequirement.shouldRun, "\(KernelRequirement.comment)"))
struct InstantTests {
    let scratch: ScratchDirectory
    let image: GateImage
    let big: [UInt8]

    init() throws {
        scratch = try ScratchDirectory("instant")
        var random = SeededGenerator(seed: 29)
        (image, big) = try GateImage.random("image", chunks: 48, using: &random, in: scratch)
    }

    enum Instant: CaseIterable, Sendable {
        /// An event was read, and the journal does not have its file.
        case readNotRecorded
        /// A chunk is in its file, and its reader waits.
        case writtenNotAnswered
        /// The reader goes on, and the map on disk does not have the chunk.
        case answeredNotDurable

        /// The next system call after that instant, and the thread that makes it.
        fileprivate var next: (calls: [String], threads: String) {
            switch self {
            case .readNotRecorded: (["fstat", "newfstatat"], "shard-")
            case .writtenNotAnswered where EngineChoice.isFuse: (["writev", "splice"], "fill-")
            case .answeredNotDurable where EngineChoice.isFuse: (["fdatasync"], "sync")
            case .writtenNotAnswered: (["write"], "fill-")
            case .answeredNotDurable: (["close"], "fill-")
            }
        }
    }

    private func bytes(_ offset: Int, _ count: Int) -> Readers.Outcome { .bytes(Array(big[offset..<offset + count])) }

    @Test(arguments: Instant.allCases)
    func aWorkerThatDiesThereCostsNoByteAndNoReader(_ instant: Instant) throws {
        // With FUSE, no system call lies between a request and its record.
        let engine = instant == .readNotRecorded ? ["--engine", "fanotify"] : []
        let gate = try RunningGate(scratch, arguments: ["--shards", "1"] + engine)
        defer { gate.killAndUnmount() }
        let first = try gate.connect()
        let path = try first.open(image).path + "/big"
        let worker = try gate.child()
        let death = try SystemCallFault(.kill, of: instant.next.calls, inThreads: instant.next.threads, of: worker)
        // One page, so one event and one chunk.
        let place = 4 * GateImage.chunkSize
        let reader = try Readers(1, path: path, offset: UInt64(place), length: 4096)
        if instant != .readNotRecorded {
            let wanted = try first.miss()
            try first.startFill(wanted, image.chunk(Int(wanted.chunk)), slot: 0)
        }
        #expect(Wait.until(.seconds(20)) { ProcessFixture.hasEnded(worker) }, "it did not get there")
        death.end()

        let second = try gate.connect()
        #expect(try second.counters()[.staleDenied] == 0)
        // Each waits with an event of its own, and so takes the next free number, that of the dead worker's event among them. No
        // answer to one of them may let the old reader go.
        let late = try (8..<48).map {
            try Readers(1, path: path, offset: UInt64($0 * GateImage.chunkSize), length: 4096)
        }
        try second.serve(image) { reader.finished == 1 && late.allSatisfy { $0.finished == 1 } }
        #expect(try reader.wait() == [bytes(place, 4096)])
        for (number, reader) in late.enumerated() {
            #expect(try reader.wait() == [bytes((8 + number) * GateImage.chunkSize, 4096)])
        }
        // Read from the disk, not from the page cache.
        try CachedPages.drop(beneath: gate.state)
        let all = try Readers(1, path: path, offset: 0, length: big.count)
        try second.serve(image) { all.finished == 1 }
        #expect(try all.wait() == [.bytes(big)])
        let counters = try second.counters()
        #expect(counters[.selfEvents] == 0 && counters[.integrityGaps] == 0 && counters[.denied] == 0)
    }

    @Test func aWorkerThatDiesAtAnyStepOfARemovalLeavesNothingForEver() throws {
        let gate = try RunningGate(scratch)
        defer { gate.killAndUnmount() }
        var steps = 0
        for call in ["rename", "unlink", "rmdir"] {
            // Far fewer files than that are removed.
            for number in 1...20 {
                guard try isKilled(gate, before: call, number) else { break }
                steps += 1
            }
        }
        #expect(steps > 8)
    }

    /// Removes the image and has the worker die before the `number`-th such call. False when it makes fewer.
    private func isKilled(_ gate: RunningGate, before call: String, _ number: Int) throws -> Bool {
        let client = try gate.connect()
        let blob = try #require(try client.open(image, mount: false).blobs.first?.handle)
        try client.fill(.init(blob: blob, chunk: 0), image.chunk(0))
        let worker = try gate.child()
        let death = try SystemCallFault(.kill, at: number, of: [call], inThreads: "admin", of: worker)
        defer { death.end() }
        try client.send(.removeImage(manifest: image.digest), number: 2)
        // Number 1 stands for the end of the connection.
        let answer = try client.event { event, number in [1, 2].contains(number) ? event : nil }
        defer {
            client.close()
            _ = client.waitClosed()
        }
        if case .reply(0, _, _) = answer { return false }
        #expect(Wait.until(.seconds(20)) { ProcessFixture.hasEnded(worker) }, "\(answer)")
        // The next process finds the remaining files, and the next removal deletes them.
        let next = try gate.connect()
        _ = try next.open(image, mount: false)
        guard case .reply(0, _, _) = try next.ask(.removeImage(manifest: image.digest)) else {
            throw FixtureError("not removed after a death before \(call) \(number)")
        }
        for part in ["images", "blobs"] {
            let left = try storedEntries("\(gate.state)/gate/\(part)")
            #expect(left.isEmpty, "\(part) after a death before \(call) \(number)")
        }
        next.close()
        #expect(next.waitClosed())
        return true
    }
}
