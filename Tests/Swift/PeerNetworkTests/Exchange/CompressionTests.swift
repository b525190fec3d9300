import ChunkCore
import Concurrency
import Glibc
import HTTPTransfer
import LinuxSystem
import NIOPosix
import PeerNetwork
import PeerTestSupport
import Synchronization
import TestSupport
import Testing
import Zstandard

/// Chunks between a real server and a real client.
@Suite(.timeLimit(.minutes(3))) struct CompressionTests {
    /// Serves all of its chunks for any request.
    private final class Supplier: ChunkSupplier {
        let chunks: [[UInt8]]
        let file: File
        private let directory: TemporaryDirectory

        init(_ chunks: [[UInt8]]) throws {
            self.chunks = chunks
            directory = try TemporaryDirectory(prefix: "chunkd-records")
            file = try File(path: try directory.write("blob", [7, 7, 7] + chunks.flatMap { $0 }), flags: O_RDWR)
        }

        var sizes: [Int] { chunks.map(\.count) }
        var size: UInt64 { UInt64(sizes.reduce(0, +)) }

        func chunks(_ request: ChunkRequest, for peer: NodeName) async -> ChunkAnswer {
            .found([ChunkBytes(file: file, range: 3..<3 + size, sizes: sizes)], residency: nil)
        }
        func part(_ request: PartRequest, for peer: NodeName) async -> ChunkAnswer { .absent(nil) }
        func residency(
            blob: WireID, proof: WireID, for peer: NodeName
        ) async -> (residency: PeerResidency, chunkCount: Int)? { nil }
    }

    /// Answers with a fixed encoded body.
    private struct FixedRecords: PeerRequestHandler {
        let body: [UInt8]
        var encoding = "records"

        func bodyLimit(method: String, target: String) -> Int { 0 }
        func respond(to request: PeerRequest) async -> PeerResponse {
            PeerResponse(200, headers: [("Chunkd-Encoding", encoding)], body: .bytes(body))
        }
    }

    /// Collects chunks as the agent does. If `pauses`, it refuses the beginning of each once.
    private final class Receiver: Sendable {
        private struct State {
            var done: [(bytes: [UInt8], isFrame: Bool)] = []
            var current: [UInt8] = []
            var hasPaused = false
        }
        private let state = Mutex(State())
        let sizes: [Int]
        private let pauses: Bool

        init(_ sizes: [Int], pauses: Bool = false) { (self.sizes, self.pauses) = (sizes, pauses) }

        var areFrames: [Bool] { state.withLock { $0.done.map(\.isFrame) } }

        func take(_ piece: UnsafeRawBufferPointer, _ frameSize: Int?, _ control: TransferControl) -> SinkDecision {
            state.withLock { state in
                if pauses, !exchange(&state.hasPaused, with: true) {
                    control.resume()
                    return .pause
                }
                var rest = piece[...]
                while !rest.isEmpty {
                    let size = frameSize ?? sizes[state.done.count]
                    let count = min(rest.count, size - state.current.count)
                    state.current += UnsafeRawBufferPointer(rebasing: rest.prefix(count))
                    rest = rest.dropFirst(count)
                    guard state.current.count == size else { continue }
                    state.done.append((exchange(&state.current, with: []), frameSize != nil))
                    state.hasPaused = false
                }
                return .continue
            }
        }

        func decoded() throws -> [[UInt8]] {
            let decompressor = try FrameDecompressor()
            return try zip(state.withLock { $0.done }, sizes).map { chunk, size in
                guard chunk.isFrame else { return chunk.bytes }
                var raw = [UInt8](repeating: 0, count: size)
                try chunk.bytes.withUnsafeBytes { frame in
                    try raw.withUnsafeMutableBytes { try decompressor.decompress(frame, into: $0) }
                }
                return raw
            }
        }
    }

    private let pki: TestAuthority
    private let supplier: Supplier
    private let told = Node.Told()
    private let client: PeerClient
    private let wire = Tally()

    private final class Tally: Sendable { let bytes = Atomic<UInt64>(0) }

    init() async throws {
        pki = try await TestAuthority.make()
        var generator = SeededGenerator(seed: 1)
        // Like weights: the bytes are far from uniform, but do not repeat.
        let weights = generator.bytes(200_000).enumerated().map { $0 % 2 == 0 ? $1 : 0x38 | $1 & 0x87 }
        supplier = try Supplier([
            generator.compressibleBytes(300_000), generator.bytes(131_072), weights,
            [UInt8](repeating: 0, count: Limits.maxChunkSize), [1], generator.compressibleBytes(4096),
        ])
        client = PeerClient(
            store: try await pki.store("a"), limits: .patient,
            onReceived: { [wire] bytes, _ in wire.bytes.add(bytes, ordering: .relaxed) })
    }

    private static let areFrames = [true, false, false, true, false, true]
    private static let metered = CompressionOffer(linkRate: nil, isOtherZone: true, isReaderBlocked: false)

    private func serve(compresses: Bool = true, uploads: UploadLimits = UploadLimits()) async throws -> TestServer {
        let handlers = try FakeSupplier(chunkCount: 1)
        let exchange = PeerExchangeServer(
            .init(chunks: supplier, gossip: handlers, mount: handlers, complaints: handlers),
            uploads: UploadThrottle(uploads, loop: MultiThreadedEventLoopGroup.singleton.next()),
            disk: try WorkQueue("disk", threads: 1), compressor: compresses ? try ChunkCompressor() : nil,
            observer: { [told] in told.add($0) })
        return try await TestServer(try await pki.store("b"), handler: exchange)
    }

    private func fetch(
        _ offer: CompressionOffer?, from server: TestServer, into receiver: Receiver
    ) async throws -> ChunkFetchResult {
        let id = try #require(WireID(rawBytes: [UInt8](repeating: 1, count: 32)))
        let handle = try client.begin()
        return try await client.fetch(
            ChunkRequest(chunk: id, blob: id, at: 0, count: receiver.sizes.count, compression: offer),
            from: server.endpoint, limit: UInt64(receiver.sizes.reduce(0, +)), firstByte: .seconds(30), handle: handle,
            frames: offer.map { _ in FrameSink(sizes: receiver.sizes) { receiver.take($0, $1, handle.control) } },
            sink: { receiver.take($0, nil, handle.control) })
    }

    @Test(arguments: ["cached", "from disk", "paused", "limited"])
    func onlyChunksThatRepeatThemselvesTravelAsFrames(way: String) async throws {
        let server = try await serve(uploads: UploadLimits(bytesPerSecond: way == "limited" ? 2_000_000 : nil))
        // The second response shows that the first left the connection in order.
        for round in 1...2 {
            if way == "from disk" {
                try supplier.file.dataSync()
                supplier.file.dropCache()
            }
            let receiver = Receiver(supplier.sizes, pauses: way == "paused")
            let result = try await fetch(Self.metered, from: server, into: receiver)
            #expect(result == .delivered(bytes: supplier.size, residency: nil))
            #expect(receiver.areFrames == Self.areFrames)
            #expect(try receiver.decoded() == supplier.chunks)
            #expect(await Wait.eventually(.seconds(30)) { told.all.count == round })
        }
        #expect(told.all.allSatisfy { $0.outcome == .sent && $0.bytes == supplier.size && $0.wireBytes < 500_000 })
        #expect(told.all.reduce(0) { $0 + $1.wireBytes } == wire.bytes.load(ordering: .relaxed))
        #expect(client.receivedBytes[server.endpoint.name]?.chunks == 2 * supplier.size)
        await client.shutDown()
        await server.stop()
    }

    @Test(arguments: ["older client", "older server", "reader on a fast link"])
    func otherwiseTheResponseIsPlain(cause: String) async throws {
        let server = try await serve(compresses: cause != "older server")
        let reader = CompressionOffer(linkRate: 9_000_000_000, isOtherZone: true, isReaderBlocked: true)
        let offer = ["older server": Self.metered, "reader on a fast link": reader][cause]
        let receiver = Receiver(supplier.sizes)
        #expect(client.linkRate(from: server.endpoint.name) == nil)
        _ = try await fetch(offer, from: server, into: receiver)
        #expect(try receiver.decoded() == supplier.chunks && !receiver.areFrames.contains(true))
        #expect(wire.bytes.load(ordering: .relaxed) == supplier.size)
        #expect(client.linkRate(from: server.endpoint.name) != nil)
        await client.shutDown()
        await server.stop()
    }

    @Test(arguments: [false, true]) func theKernelCorrectsAClientUnlessUploadsAreLimited(isLimited: Bool) async throws {
        let server = try await serve(uploads: UploadLimits(bytesPerSecond: isLimited ? 1 << 40 : nil))
        // Just slow enough for the compressor's assumed speed. Plain responses leave that unmeasured.
        let busy = CompressionOffer(linkRate: 190_000_000, isOtherZone: false, isReaderBlocked: true)
        for _ in 0..<8 { _ = try await fetch(nil, from: server, into: Receiver(supplier.sizes)) }
        let receiver = Receiver(supplier.sizes)
        _ = try await fetch(busy, from: server, into: receiver)
        #expect(try receiver.decoded() == supplier.chunks)
        #expect(receiver.areFrames.contains(true) == isLimited)
        await client.shutDown()
        await server.stop()
    }

    @Test func aReadErrorBreaksTheResponseAndIsNoCorruption() async throws {
        let server = try await serve()
        try supplier.file.truncate(to: 400_000)
        let error = await #expect(throws: PeerError.self) {
            try await fetch(Self.metered, from: server, into: Receiver(supplier.sizes))
        }
        #expect(error?.code == .broken && error?.isCorrupt == false)
        #expect(await Wait.eventually(.seconds(30)) { told.all.map(\.outcome) == [.unreadable] })
        await client.shutDown()
        await server.stop()
    }

    /// The chunks have four bytes each.
    @Test(
        arguments: [
            [], [0, 4], [0, 4, 0, 0, 9], [0, 3, 0, 0, 9, 9, 9], [1, 4, 0, 0, 9, 9, 9, 9], [1, 0, 0, 0],
            [2, 1, 0, 0, 9],
            [1, 255, 255, 255, 9], [1, 1, 0, 0, 9, 1, 1, 0, 0, 9, 1],
        ] as [[UInt8]])
    func malformedRecordsAreCorruption(body: [UInt8]) async throws {
        let server = try await TestServer(try await pki.store("b"), handler: FixedRecords(body: body))
        let error = await #expect(throws: PeerError.self) {
            try await fetch(Self.metered, from: server, into: Receiver([4, 4]))
        }
        #expect(error?.isCorrupt == true)
        await client.shutDown()
        await server.stop()
    }

    @Test(arguments: ["records", "later"]) func anEncodingThatWasNotOfferedIsRefused(encoding: String) async throws {
        let server = try await TestServer(
            try await pki.store("b"), handler: FixedRecords(body: [1, 1, 0, 0, 9], encoding: encoding))
        let receiver = Receiver([8])
        let error = await #expect(throws: PeerError.self) {
            try await fetch(encoding == "records" ? nil : Self.metered, from: server, into: receiver)
        }
        #expect(error?.code == .unexpected && receiver.areFrames.isEmpty)
        await client.shutDown()
        await server.stop()
    }
}
