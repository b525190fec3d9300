import ChunkCore
import Glibc
import LinuxSystem
import TestSupport
import Testing

/// Programs that ask for more than a container's reads: the others go on.
@Suite(.serialized, .enabled(if: KernelRequirement.shouldRun, "\(KernelRequirement.comment)"))
struct OverloadTests {
    private static let pageSize = 4096
    let scratch: ScratchDirectory
    let image: GateImage
    let big: [UInt8]

    init() throws {
        scratch = try ScratchDirectory("crowd")
        var random = SeededGenerator(seed: 23)
        (image, big) = try GateImage.random("image", chunks: 256, using: &random, in: scratch)
    }

    @Test(.engines("fanotify"))
    func aMappingOfTheBackingFileFetchesNothing() throws {
        let gate = try RunningGate(scratch)
        let client = try gate.connect()
        let info = try client.open(image)
        // As a virus scanner does. Mapping it is one request for all of it.
        let file = try File(path: image.blobDirectory(gate.state) + "/data", flags: O_RDONLY)
        let map = mmap(nil, image.blob.count, PROT_READ, MAP_SHARED, file.descriptor, 0)
        let code = errno
        #expect(map == MAP_FAILED && code == EBUSY)
        let counters = try client.counters()
        #expect(counters[.directReads] == 1 && counters[.misses] == 0)
        #expect(client.accesses().isEmpty)
        let readers = try Readers(1, path: info.path + "/big", offset: 0, length: big.count)
        try client.serve(image) { readers.finished == 1 }
        #expect(try readers.wait() == [.bytes(big)])
    }

    @Test func readingTheFilesOfAnUnmountedImageFetchesNothing() throws {
        let gate = try RunningGate(scratch)
        let client = try gate.connect()
        _ = try client.open(image)
        #expect(try client.ask(.closeImage(manifest: image.digest)) == .reply(errno: 0, value: 0, message: ""))
        let before = try client.counters()[.events]
        let backup = try File(path: image.blobDirectory(gate.state) + "/data", flags: O_RDONLY)
        #expect(
            try Readers.Outcome.bytes(backup.contents(limit: 1 << 30))
                == .bytes(Array(repeating: 0, count: image.blob.count)))
        #expect(try client.counters()[.events] == before)
        // The next mount is guarded again.
        let path = try client.open(image).path
        let readers = try Readers(1, path: path + "/big", offset: 0, length: big.count)
        try client.serve(image) { readers.finished == 1 }
        #expect(try readers.wait() == [.bytes(big)])
    }

    @Test func tenThousandReadersOfAChunkCostOneFillAndNoMemory() throws {
        let gate = try RunningGate(scratch)
        let client = try gate.connect()
        let path = try client.open(image).path + "/big"
        let worker = try gate.child()
        let before = try residentSize(of: worker)
        let place = 8 * GateImage.chunkSize
        let readers = try Readers(10_000, path: path, offset: UInt64(place), length: 4096)
        let wanted = try client.miss()
        #expect(readers.finished == 0)
        #expect(try client.fill(wanted, image.chunk(Int(wanted.chunk))) == .resident)
        let right = Readers.Outcome.bytes(Array(big[place..<place + 4096]))
        #expect(try readers.wait(seconds: 60).allSatisfy { $0 == right })
        #expect(try client.counters()[.fills] == 1)
        #expect(try residentSize(of: worker) < before + 4 << 20)
    }

    @Test(.engines("fanotify", "fuse", "tree"))
    func aCrowdInOneBlobIsBoundedAndTheRestIsServed() throws {
        // A busy machine takes its time to start so many readers: none is to reach its deadline meanwhile.
        let gate = try RunningGate(scratch, arguments: ["--shards", "1", "--deadline", "180s"])
        let client = try gate.connect()
        let info = try client.open(image)
        let blob = try #require(info.blobs.first?.handle)
        // Resident, and read in the same group as the crowd's.
        try client.fill(.init(blob: blob, chunk: 0), image.chunk(0))
        let path = info.path + "/big"
        let file = try File(path: path, flags: O_RDONLY)
        posix_fadvise(file.descriptor, 0, 0, POSIX_FADV_RANDOM)
        let ended = Monitor<[Bool]>([])
        // Few more than the limit, since the kernel wakes every waiting reader for each denial.
        let (first, crowd) = (2 * GateImage.chunkSize / Self.pageSize, 2100)
        for page in first..<first + crowd {
            try Thread.start("crowd", stackSize: 32 << 10) {
                var byte: UInt8 = 0
                let count = pread(file.descriptor, &byte, 1, off_t(page * Self.pageSize))
                ended.update { $0.append(count == 1 && byte == big[page * Self.pageSize]) }
            }.detach()
        }
        #expect(Wait.until(.seconds(60)) { ended.withLock { $0.count } == crowd - 2048 })
        let counters = try client.counters()
        #expect(counters[.blockedReaders] == 2048)
        #expect(counters[.deniedCrowded, default: 0] >= UInt64(crowd - 2048))
        #expect(ended.withLock { $0.allSatisfy { !$0 } })
        let started = Monotonic.now
        #expect(try Readers(1, path: path, offset: 0, length: 4096).wait() == [.bytes(Array(big[..<4096]))])
        #expect(Monotonic.now.milliseconds(since: started) < 1000)
        try client.serve(image) { ended.withLock { $0.count } == crowd }
        #expect(ended.withLock { $0.count { $0 } } == 2048)
    }
}
