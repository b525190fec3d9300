import ChunkCore
import Glibc
import LinuxSystem
import TestSupport
import Testing

/// A large file that is read through a mount is cached once (docs/internals/kernel.md, law 27).
@Suite(.serialized, .enabled(if: KernelRequirement.shouldRun, "\(KernelRequirement.comment)"))
struct PageCacheTests {
    private static let chunks = 1536
    let scratch: ScratchDirectory
    let image: GateImage
    let big: [UInt8]

    init() throws {
        scratch = try ScratchDirectory("page-cache")
        var random = SeededGenerator.ofThisRun()
        (image, big) = try GateImage.random("image", chunks: Self.chunks, using: &random, in: scratch)
    }

    /// Mounts the image. The backing file is opened before its mark, so that mapping it raises no event.
    private func mount(_ gate: RunningGate, _ client: GateClient) throws -> (path: String, blob: UInt32, data: File) {
        _ = try client.open(image, mount: false)
        let data = try File(path: image.blobDirectory(gate.state) + "/data", flags: O_RDONLY)
        let info = try client.open(image)
        return (info.path + "/big", try #require(info.blobs.first?.handle), data)
    }

    private func expectRight(_ range: Range<Int>, of path: String, _ client: GateClient) throws {
        let reader = try Readers(1, path: path, offset: UInt64(range.lowerBound), length: range.count)
        try client.serve(image) { reader.finished == 1 }
        guard case .bytes(let bytes) = try reader.wait()[0] else { throw FixtureError("the read failed") }
        let isRight = bytes.count == range.count && memcmp(bytes, Array(big[range]), range.count) == 0
        #expect(isRight)
    }

    private func expectOneCopy(of path: String, _ data: File) throws {
        let file = try File(path: path, flags: O_RDONLY)
        var cached = 0
        _ = try Wait.until(.seconds(60)) {
            cached = try file.cachedBytes() + data.cachedBytes()
            return cached <= big.count * 12 / 10
        }
        #expect(cached <= big.count * 12 / 10)
    }

    @Test(arguments: [false, true])
    func aColdReadLeavesOneCopy(isShared: Bool) throws {
        let gate = try RunningGate(scratch)
        defer { gate.killAndUnmount() }
        let client = try gate.connect()
        let (path, blob, data) = try mount(gate, client)
        if isShared { _ = try client.blobFile(blob) }
        try expectRight(0..<big.count, of: path, client)
        try expectOneCopy(of: path, data)
        #expect(try Wait.until(.seconds(60)) { try client.counters()[.graduations] == 1 })
        // The dropped bytes are on the disk.
        try client.unmount(image)
        try expectRight(0..<big.count, of: try client.open(image).path + "/big", client)
        #expect(try client.counters()[.selfEvents] == 0)
    }

    @Test(.engines("fanotify")) func aReaderThatTheDownloadOvertakesLeavesOneCopy() throws {
        let gate = try RunningGate(scratch)
        defer { gate.killAndUnmount() }
        let client = try gate.connect()
        let (path, blob, data) = try mount(gate, client)
        func fill(_ chunk: Int) throws { try client.fill(.init(blob: blob, chunk: UInt32(chunk)), image.chunk(chunk)) }
        for chunk in 0..<image.index.count - 1 { try fill(chunk) }
        let start = Monotonic.now
        try expectRight(0..<big.count / 2, of: path, client)
        try fill(image.index.count - 1)
        #expect(try Wait.until(.seconds(60)) { try image.durable(gate.state).isComplete })
        try expectRight(big.count / 2..<big.count, of: path, client)
        // The gate stops following a reader that pauses for five seconds, which an overloaded machine can cause.
        if Monotonic.now.milliseconds(since: start) < 5000 { try expectOneCopy(of: path, data) }
        #expect(try Wait.until(.seconds(60)) { try client.counters()[.graduations] == 1 })
    }
}

extension File {
    /// Bytes of a file that are in the page cache.
    func cachedBytes() throws -> Int {
        let (size, page) = (Int(try self.size()), sysconf(Int32(_SC_PAGESIZE)))
        let map = mmap(nil, size, PROT_READ, MAP_PRIVATE, descriptor, 0)
        try #require(map != MAP_FAILED)
        defer { munmap(map, size) }
        var flags = [UInt8](repeating: 0, count: (size + page - 1) / page)
        try #require(mincore(map, size, &flags) == 0)
        return flags.count { $0 & 1 == 1 } * page
    }
}
