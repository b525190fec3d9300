import ChunkCore
import Glibc
import Integrity
import LinuxSystem
import TestSupport
import Testing

/// chunkd's user sends whatever it likes: the gate's worker goes on, does not grow, and serves its readers.
@Suite(.serialized, .enabled(if: KernelRequirement.shouldRun, "\(KernelRequirement.comment)"))
struct HostileClientTests {
    let scratch: ScratchDirectory
    let image: GateImage
    let big: [UInt8]

    /// Bytes the worker may grow by.
    private static let mostGrowth = 16 << 20

    init() throws {
        scratch = try ScratchDirectory("hostile")
        var random = SeededGenerator(seed: 17)
        (image, big) = try GateImage.random("image", chunks: 16, using: &random, in: scratch)
    }

    /// A client that reads no answer but that to `hello`.
    private struct DeafClient {
        let socket: PacketSocket

        init(_ path: String, arena: File? = nil) throws {
            socket = try PacketSocket.connect(path: path)
            // A gate that takes no frame for so long is blocked.
            try socket.setSendTimeout(seconds: 8)
            let memory = try arena ?? File.memory(name: "arena", size: 1 << 20)
            if arena == nil { try memory.seal(2 | 4) }
            try send(.hello(slotSize: 1 << 16, slotCount: 16), [memory])
            guard let answer = try socket.receive(limit: GateProtocol.maxFrameSize),
                case .helloReply = try GateProtocol.decodeEvent(answer.bytes).event
            else { throw FixtureError("no hello") }
        }

        func send(_ request: GateProtocol.Request, _ files: [File] = []) throws(SystemError) {
            try socket.send(GateProtocol.encode(request, number: 9), descriptors: files)
        }
    }

    private func connect(_ gate: RunningGate, arena: File? = nil) throws -> DeafClient {
        var client: DeafClient?
        // The connection before may not have ended yet.
        _ = Wait.until(.seconds(20)) {
            client = try? DeafClient(gate.socket, arena: arena)
            return client != nil
        }
        return try #require(client)
    }

    /// Has the gate know the image, and leaves; the first chunks are there.
    private func prepare(_ gate: RunningGate, mount: Bool, chunks: Int = 0) throws -> String {
        let client = try gate.connect()
        let info = try client.open(image, mount: mount)
        let blob = try #require(info.blobs.first?.handle)
        for chunk in 0..<chunks { try client.fill(.init(blob: blob, chunk: UInt32(chunk)), image.chunk(chunk)) }
        client.close()
        #expect(client.waitClosed())
        return info.path + "/big"
    }

    /// Descriptors that are not what they should be.
    private func oddFiles() throws -> [File] {
        let sealed = try GateImage.sealed(image.manifest)
        let own = "/proc/self/fd/\(sealed.descriptor)"
        let (one, other) = try PacketSocket.pair()
        return [
            sealed, try File(path: own, flags: O_WRONLY), try File(path: own, flags: 0o10000000),
            try File.memory(name: "open", size: 4096), try File(path: "/", flags: O_RDONLY | O_DIRECTORY),
            try File(path: "/dev/zero", flags: O_RDWR), try File(path: "/dev/full", flags: O_WRONLY), one.file,
            other.file,
        ]
    }

    @Test func aFileOpenedForWritingOnlyEndsTheConnectionAndNothingElse() throws {
        let gate = try RunningGate(scratch)
        _ = try prepare(gate, mount: false)
        let worker = try gate.child()
        func blind(_ file: File) throws -> File {
            try File(path: "/proc/self/fd/\(file.descriptor)", flags: O_WRONLY)
        }
        let unknown = SHA256.hash([1])
        let manifest = try blind(try GateImage.sealed(image.manifest))
        let client = try connect(gate)
        try client.send(.openImage(manifest: unknown, mount: false, blobCount: 0), [manifest, manifest])
        #expect(
            try client.socket.receive(limit: GateProtocol.maxFrameSize).map(\.bytes) == nil, "it is still connected")

        let arena = try File.memory(name: "arena", size: 1 << 20)
        try arena.seal(2 | 4)
        #expect(throws: (any Error).self) { try DeafClient(gate.socket, arena: try blind(arena)) }

        let next = try gate.connect()
        #expect(try next.counters()[.restarts] == 0)
        #expect(try gate.child() == worker)
    }

    @Test(arguments: [GateProtocol.Request.stat, .residency(blob: 0), .blobFile(blob: 0), .list])
    func aClientThatAsksAndNeverReadsIsDisconnected(_ request: GateProtocol.Request) throws {
        let gate = try RunningGate(scratch)
        _ = try prepare(gate, mount: false)
        let worker = try gate.child()
        let before = try residentSize(of: worker)
        let client = try connect(gate)
        var (largest, batches) = (before, 0)
        let disconnected = try Wait.until(.seconds(20)) {
            for _ in 0..<5000 {
                do throws(SystemError) { try client.send(request) } catch { return error.errno == EPIPE }
            }
            largest = max(largest, try residentSize(of: worker))
            batches += 1
            return false
        }
        #expect(disconnected)
        // On a busy machine, the send timeout would also disconnect before the worker grows. Only the limit of 256
        // queued descriptors does so within the first batch.
        if case .blobFile = request { #expect(batches == 0) }
        #expect(largest - before < Self.mostGrowth)
        #expect(try Directory.names("/proc/\(worker)/fd").count < 400)
        #expect(try gate.child() == worker)
    }

    @Test func anImageOfTooManyChunksIsRefusedUnread() throws {
        let gate = try RunningGate(scratch)
        let client = try gate.connect()
        // A hole, so that it costs this test nothing either.
        let index = try File.memory(name: "index", size: 40 << 20)
        try index.seal(2 | 4 | 8)
        let manifest = try GateImage.sealed([1])
        let files = [manifest, manifest] + [File](repeating: index, count: 17)
        let request = GateProtocol.Request.openImage(manifest: SHA256.hash([1]), mount: false, blobCount: 17)
        guard case .reply(let errno, _, let message) = try client.ask(request, files) else {
            throw FixtureError("it was taken")
        }
        #expect(errno == UInt32(EFBIG) && message.contains("17825792 chunks"), "\(message)")
    }

    @Test func randomFramesAndDescriptorsHarmNobody() throws {
        let gate = try RunningGate(scratch)
        let path = try prepare(gate, mount: true, chunks: 8)
        let worker = try gate.child()
        let before = try residentSize(of: worker)
        var random = SeededGenerator(seed: 19)
        let files = try oddFiles()
        let end = Monotonic.now.adding(milliseconds: 6000)
        var (connections, frames, slowest) = (0, 0, 0)
        while Monotonic.now < end || connections <= 10 || (frames <= 1000 && connections < 200) {
            let client = try connect(gate)
            connections += 1
            for _ in 0..<Int.random(in: 1...3000, using: &random) {
                let some = (0..<max(0, Int.random(in: -3...3, using: &random))).map { _ in
                    files[Int.random(in: 0..<files.count, using: &random)]
                }
                do throws(SystemError) {
                    try client.socket.send(frame(using: &random), descriptors: some)
                    frames += 1
                } catch {
                    #expect(error.errno != EAGAIN, "the gate takes no frames any more")
                    break
                }
            }
            // Resident data is served all the time.
            try CachedPages.drop(beneath: gate.state)
            let started = Monotonic.now
            #expect(try Readers(1, path: path, offset: 0, length: 4096).wait() == [.bytes(Array(big[..<4096]))])
            slowest = max(slowest, Monotonic.now.milliseconds(since: started))
        }
        #expect(frames > 1000)
        #expect(slowest < 2000)
        #expect(try gate.child() == worker)
        #expect(try residentSize(of: worker) - before < Self.mostGrowth)
        let client = try gate.connect()
        let reader = try Readers(1, path: path, offset: 0, length: big.count)
        try client.serve(image) { reader.finished == 1 }
        #expect(try reader.wait() == [.bytes(big)])
    }

    /// A frame that is right, nearly right, or noise. None names the image, which other tests remove.
    private func frame(using random: inout SeededGenerator) -> [UInt8] {
        func number() -> UInt32 { [0, 1, 2, 15, 16, 65_536, .max][Int.random(in: 0..<7, using: &random)] }
        let at = GateProtocol.ChunkAddress(blob: number(), chunk: number())
        let digest = SHA256.hash(random.bytes(32))
        let requests: [GateProtocol.Request] = [
            .hello(slotSize: number(), slotCount: number()), .stat, .list, .listBlocked, .removeLayers,
            .removeSnapshot(id: 1),
            .openNamed(manifest: digest, mount: true, names: Array(repeating: digest, count: Int(number() % 200))),
            .snapshotterHello(revision: number()),
            .openImage(manifest: digest, mount: true, blobCount: number()), .closeImage(manifest: digest),
            .fill(at: at, slot: number(), length: number(), repair: Bool.random(using: &random)),
            .fail(at: at, errno: number()), .copy(to: at, from: .init(blob: 0, chunk: number())),
            .residency(blob: number()), .verify(blob: number(), first: number(), count: number()),
            .removeImage(manifest: digest), .blobFile(blob: number()), .bootstrapFile(manifest: digest),
            .snapshotUsage(id: UInt64(number())), .listSnapshots(after: random.next()),
        ]
        // A second hello ends the connection: seldom.
        let request = requests[Int.random(in: 0..<40, using: &random) == 0 ? 0 : Int.random(in: 1..<18, using: &random)]
        var frame = GateProtocol.encode(request, number: number())
        switch Int.random(in: 0..<200, using: &random) {
        case 0: frame[Int.random(in: 0..<frame.count, using: &random)] ^= UInt8.random(in: 1...255, using: &random)
        case 1: frame.removeLast(Int.random(in: 1..<frame.count, using: &random))
        case 2: frame += random.bytes(100)
        case 3: frame = random.bytes(Int.random(in: 1..<200, using: &random))
        default: break
        }
        return frame
    }

    @Test func answersToAnEarlierConnectionDoNotReachTheNext() throws {
        let gate = try RunningGate(scratch)
        let first = try gate.connect()
        let blob = try #require(try first.open(image, mount: false).blobs.first?.handle)
        for chunk in 0..<16 { try first.fill(.init(blob: blob, chunk: UInt32(chunk)), image.chunk(chunk)) }
        for _ in 0..<200 { try first.send(.verify(blob: blob, first: 0, count: 256), number: 77) }
        first.close()
        let second = try gate.connect()
        // Answered after all that waited before it.
        #expect(try second.ask(.list) != .end)
        #expect(throws: (any Error).self) { try second.event(seconds: 1) { _, number in number == 77 ? true : nil } }
    }
}
