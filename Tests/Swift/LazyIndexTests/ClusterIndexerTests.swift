import AgentTelemetry
import ChunkCore
import Concurrency
import FoundationEssentials
import Glibc
import Integrity
import LinuxSystem
import OCISpec
import PKI
import PeerNetwork
import PeerTestSupport
import RegistryClient
import Synchronization
import Telemetry
import TestSupport
import Testing

@testable import Agent
@testable import LazyIndex

/// An indexer in this process, with a clock that the test advances.
final class IndexerRig: Sendable {
    struct Connection: IndexerConnection {
        let answer: @Sendable (_ target: String, _ body: [UInt8]) async -> (status: Int, body: [UInt8])

        func post(_ target: String, _ body: [UInt8], limit: Int, isUrgent: Bool) async -> (status: Int, body: [UInt8]) {
            await answer(target, body)
        }
    }

    let authority: TestAuthority
    let metrics: AgentMetrics = AgentMetrics()
    let events: Monitor<[ClusterIndexer.Event]> = Monitor([])
    let now: Monitor<ContinuousClock.Instant> = Monitor(.now)
    /// Delays of responses, which take no time here.
    let pauses = Monitor(0)
    let signer: Monitor<IndexMaker.Signer?> = Monitor(nil)
    private let queue: WorkQueue
    private let work: WorkQueue
    private let current: Mutex<ClusterIndexer?> = Mutex(nil)

    var directory: String { authority.directory.path + "/indexes" }

    init(cacheBytes: UInt64 = 16 << 20, work: WorkQueue? = nil) async throws {
        let authority: TestAuthority = try await TestAuthority.make()
        self.authority = authority
        // With one thread, a request is answered after the layers before it have been indexed.
        queue = try WorkQueue("test", threads: 1)
        self.work = work ?? queue
        try await enroll(with: authority)
        try restart(cacheBytes: cacheBytes)
    }

    /// Gives the indexer a signing certificate of this authority.
    func enroll(with authority: TestAuthority) async throws {
        let issued = try await queue.run {
            let files: DevelopmentAuthority.Files = try authority.authority.issue(
                indexer: try TestAuthority.name("signer"), validity: .days(1))
            return try IndexMaker.Signer(
                certificate: TestAuthority.read(files.certificate), key: TestAuthority.read(files.key))
        }
        signer.withLock { $0 = issued }
    }

    func restart(cacheBytes: UInt64 = 16 << 20) throws {
        let indexer: ClusterIndexer = try ClusterIndexer(
            directory: directory, cacheBytes: cacheBytes,
            capacity: IndexerCapacity(cores: 4, memory: 1 << 30, cacheBytes: cacheBytes),
            ClusterIndexer.Dependencies(
                signer: { [signer] in
                    guard let signer = signer.withLock({ $0 }) else { throw LazyIndexError.cannotSign }
                    return signer
                }, disk: queue, work: work, metrics: metrics,
                now: { [now] in now.withLock { $0 } }, pause: { [pauses] _ in pauses.withLock { $0 += 1 } },
                report: { [events] event in events.withLock { $0.append(event) } }
            ))
        current.withLock { $0 = indexer }
    }

    func post(_ target: String, _ body: [UInt8], as node: String = "a") async -> (status: Int, body: [UInt8]) {
        guard let indexer = current.withLock({ $0 }), let name = NodeName(node) else { return (500, []) }
        return await indexer.respond(to: name, target: target, body: body)
    }

    func client(_ node: String = "a") -> IndexerClient {
        IndexerClient(Connection { await self.post($0, $1, as: node) })
    }

    fileprivate func offer(
        _ layer: SampleLayer, of image: Digest, as node: String = "a", proof: Digest? = nil,
        registry: String = "registry.test"
    ) async throws -> IndexProtocol.LayerState {
        try await client(node).offer(
            [IndexProtocol.OfferedLayer(layer.layer, proof: proof, canUpload: true)], of: image,
            named: try Reference("\(registry)/app@\(SHA256.hash([]))"))[0]
    }

    fileprivate func index(_ layer: SampleLayer, of image: Digest) async throws {
        try #require(try await offer(layer, of: image) == .upload)
        try await client().upload(layer.bytes, of: layer.digest, at: 0)
        try #require(try await offer(layer, of: image) == .indexed, "\(events.withLock { $0 })")
    }

    fileprivate func parts(_ layer: SampleLayer, of image: Digest) async throws -> LazyIndex.Layer? {
        try await client().index(of: image, layers: [layer.layer])?.layers[layer.layer.diffID]
    }

    fileprivate func read(_ part: Descriptor?, _ layer: SampleLayer, of image: Digest) async throws -> [UInt8] {
        try await client().part(try #require(part), of: layer.layer.diffID, in: image, limit: 1 << 24)
    }
}

/// An archive without compression.
private struct SampleLayer {
    let bytes: [UInt8]
    let layer: OCISpec.OCIImage.Layer
    var digest: Digest { layer.descriptor.digest }

    init(seed: UInt64, size: Int = 5000, diffID: Digest? = nil) {
        var random: SeededGenerator = SeededGenerator(seed: seed)
        var tar: TarArchive = TarArchive()
        tar.add("secret-\(seed)", .file, random.bytes(size))
        bytes = tar.whole
        let digest: Digest = SHA256.hash(bytes)
        layer = OCISpec.OCIImage.Layer(
            descriptor: Descriptor(mediaType: MediaTypes.ociLayerTar, digest: digest, size: UInt64(bytes.count)),
            compression: .none, diffID: diffID ?? digest)
    }
}

/// A thread for layers that does nothing until it is released.
private struct HeldWork {
    let queue: WorkQueue
    private let isReleased = Monitor(false)

    init() throws {
        queue = try WorkQueue("held", threads: 1)
        queue.post { [isReleased] in
            _ = isReleased.wait(until: Monotonic.now.adding(milliseconds: 120_000)) { $0 ? true : nil }
        }
    }

    /// Returns after each layer has had more turns than it can have pieces on the disk.
    func drain() async {
        isReleased.update { $0 = true }
        for _ in 0..<8 { await queue.run {} }
    }
}

@Suite("An indexer with its own store", .timeLimit(.minutes(2)))
struct ClusterIndexerTests {
    private let image: Digest = IndexProtocol.imageID(manifest: [1])
    private let other: Digest = IndexProtocol.imageID(manifest: [2])

    @Test("of many nodes that offer a layer one uploads it, and the signed index survives a restart")
    func once() async throws {
        let rig: IndexerRig = try await IndexerRig()
        let layer: SampleLayer = SampleLayer(seed: 1, size: 3 << 20)
        #expect(try await rig.offer(layer, of: image) == .upload)
        for node in 0..<200 { #expect(try await rig.offer(layer, of: image, as: "n\(node)") == .wait) }
        await #expect(throws: LazyIndexError.self) {
            try await rig.client("n1").upload(layer.bytes, of: layer.digest, at: 0)
        }
        try await rig.client().upload(layer.bytes, of: layer.digest, at: 0)
        #expect(try await rig.offer(layer, of: image, as: "n1") == .indexed)
        #expect(rig.metrics.indexerReceivedBytes.value == layer.bytes.count && rig.metrics.indexes["made"].value == 1)

        try rig.restart()
        let index: LazyIndex = try #require(try await rig.client().index(of: image, layers: [layer.layer]))
        let check: IndexCheck = try await IndexCheck(
            of: index, authorities: TestAuthority.read(rig.authority.authority.bundle)
        ) { part, _ in try await rig.read(part, layer, of: image) }
        #expect(check.isTrusted && check.layers == [layer.layer.diffID])
    }

    /// Release 0.4.0 sends this member.
    @Test func anOfferFromABusyMachineIsAccepted() async throws {
        let rig = try await IndexerRig()
        let image: Digest = SHA256.hash([1])
        let reference = try Reference("registry.test/app@\(image)")
        let layers = [IndexProtocol.OfferedLayer(SampleLayer(seed: 1).layer, proof: nil, canUpload: true)]
        let offer = try OCIJSON.encode(IndexProtocol.Offer(image: image, reference: "\(reference)", layers: layers))
        let member = Array(#"{"busyMachine":"\#(image)","#.utf8)
        let answer = await rig.post(IndexProtocol.offerPath, member + offer.dropFirst())
        #expect(try OCIJSON.decode([IndexProtocol.LayerState].self, from: answer.body) == [.upload])
    }

    @Test func everyWayOfHashingGivesTheSameIndex() throws {
        let sample = SampleLayer(seed: 1, size: 9 << 20)
        let indexes: [Digest] = try HashingMode.allCases.map { hashing in
            let indexer = try LayerIndexer(sample.layer, hashing: hashing)
            try indexer.add(sample.bytes)
            return SHA256.hash(try #require(try indexer.finish().chunks))
        }
        #expect(Set(indexes).count == 1)
    }

    @Test("after a change of the CA, cached indexes are signed again, once and without an upload")
    func newAuthority() async throws {
        let rig = try await IndexerRig()
        let (layer, damaged) = (SampleLayer(seed: 1), SampleLayer(seed: 2))
        try await rig.index(layer, of: image)
        try await rig.index(damaged, of: other)
        let old = try #require(try await rig.parts(layer, of: image))
        let broken = try #require(try await rig.parts(damaged, of: other)).attestation.digest
        // Another diff ID, in an attestation that is still well-formed.
        try File(path: "\(rig.directory)/\(broken.hex)", flags: O_WRONLY).writeAll(Array("00000000".utf8), at: 23)
        try rig.restart()
        rig.signer.withLock { $0 = nil }
        #expect(try await rig.parts(layer, of: image) == old)

        let next = try await TestAuthority.make()
        try await rig.enroll(with: next)
        let index = try #require(try await rig.client().index(of: image, layers: [layer.layer]))
        let check = try await IndexCheck(of: index, authorities: TestAuthority.read(next.authority.bundle)) { part, _ in
            try await rig.read(part, layer, of: image)
        }
        #expect(check.isTrusted && check.layers == [layer.layer.diffID])
        try rig.restart()
        #expect(try await rig.parts(layer, of: image) == index.layers[layer.layer.diffID])
        #expect(try await rig.parts(damaged, of: other) == nil)
        try await rig.index(damaged, of: other)
    }

    @Test("a manifest that only names a layer gets nothing of its index; a node that has the layer proves it")
    func forged() async throws {
        let rig: IndexerRig = try await IndexerRig()
        let (layer, own): (SampleLayer, SampleLayer) = (SampleLayer(seed: 1), SampleLayer(seed: 2))
        try await rig.index(layer, of: image)
        try await rig.index(own, of: other)
        let parts: LazyIndex.Layer = try #require(try await rig.parts(layer, of: image))
        let secret: LayerSecret = try LayerSecret(
            headers: try await rig.read(parts.headers, layer, of: image),
            chunks: try await rig.read(parts.chunks, layer, of: image))

        #expect(try await rig.parts(layer, of: SHA256.hash([1])) == nil, "the manifest's digest is not enough")
        #expect(try await rig.offer(layer, of: other) == .prove)
        #expect(try await rig.offer(layer, of: other, proof: secret.proof(for: image)) == .upload, "a replayed proof")
        try await rig.client().upload([UInt8](repeating: 0, count: layer.bytes.count), of: layer.digest, at: 0)
        #expect(
            try await rig.offer(layer, of: other, proof: secret.proof(for: other), registry: "other.test") == .upload)
        #expect(try await rig.parts(layer, of: other) == nil)
        for named in [layer, own] {
            await #expect(throws: LazyIndexError.self) { try await rig.read(parts.headers, named, of: other) }
        }

        #expect(try await rig.offer(layer, of: other, proof: secret.proof(for: other)) == .indexed)
        #expect(try await rig.parts(layer, of: other) == parts, "it was signed again")
    }

    @Test("a node that stalls or uploads wrong bytes does not block others; a wrong diff ID is not requested again")
    func faults() async throws {
        let rig: IndexerRig = try await IndexerRig()
        let layer: SampleLayer = SampleLayer(seed: 1)
        #expect(try await rig.offer(layer, of: image, as: "stalls") == .upload)
        #expect(await rig.post(IndexProtocol.uploadPath + layer.digest.hex + "/0", [1], as: "stalls").status == 400)
        rig.now.withLock { $0 += ClusterIndexer.uploadTimeout }
        #expect(try await rig.offer(layer, of: image, as: "lies") == .upload)
        try await rig.client("lies").upload(SampleLayer(seed: 2).bytes, of: layer.digest, at: 0)
        try await rig.index(layer, of: image)

        let wrong: SampleLayer = SampleLayer(seed: 3, diffID: layer.digest)
        #expect(try await rig.offer(wrong, of: other) == .upload)
        try await rig.client().upload(wrong.bytes, of: wrong.digest, at: 0)
        #expect(try await rig.offer(wrong, of: other, as: "b") == .failed)
        #expect(await Wait.eventually(.seconds(20)) { rig.metrics.indexes["failed"].value == 2 })
        rig.now.withLock { $0 += ClusterIndexer.failurePause }
        #expect(try await rig.offer(wrong, of: other, as: "b") == .upload)
    }

    @Test("the least recently used indexes are evicted, and evicted or damaged ones are made again")
    func eviction() async throws {
        let limit: UInt64 = 256 << 10
        let rig: IndexerRig = try await IndexerRig(cacheBytes: limit)
        let layers: [SampleLayer] = (0..<10).map { SampleLayer(seed: $0) }
        for layer in layers {
            try await rig.index(layer, of: layer.digest)
            #expect(try await rig.parts(layers[0], of: layers[0].digest) != nil)
            #expect(try Directory.names(rig.directory).count <= limit / IndexCache.overhead)
        }
        #expect(try await rig.parts(layers[1], of: layers[1].digest) == nil)
        try await rig.index(layers[1], of: layers[1].digest)

        let headers: Descriptor = try #require(try await rig.parts(layers[0], of: layers[0].digest)).headers
        try File(path: "\(rig.directory)/\(headers.digest.hex)", flags: O_WRONLY).writeAll([0, 0], at: 0)
        try rig.restart(cacheBytes: limit)
        await #expect(throws: LazyIndexError.self) { try await rig.read(headers, layers[0], of: layers[0].digest) }
        try await rig.index(layers[0], of: layers[0].digest)
    }

    @Test("a small layer passes a large one that was uploaded first")
    func passing() async throws {
        let work = try HeldWork()
        let rig = try await IndexerRig(work: work.queue)
        for (registry, size) in [("large.test", 3 << 20), ("small.test", 5000)] {
            let layer = SampleLayer(seed: 1, size: size)
            #expect(try await rig.offer(layer, of: layer.digest, registry: registry) == .upload)
            try await rig.client().upload(layer.bytes, of: layer.digest, at: 0)
        }
        await work.drain()
        let made = rig.events.withLock { $0 }.map { event -> Substring? in
            if case .made(let image, _, _) = event { image.prefix(10) } else { nil }
        }
        #expect(made == ["small.test", "large.test"])
    }

    @Test("layers of 20 GiB are requested as far as the memory goes, and leave room for small ones")
    func large() async throws {
        let rig = try await IndexerRig()
        var states: [IndexProtocol.LayerState] = []
        for seed in 0..<UInt64(4) {
            var entry = IndexProtocol.OfferedLayer(SampleLayer(seed: seed).layer, proof: nil, canUpload: true)
            entry.layer.size = 20 << 30
            states += try await rig.client("n\(seed)").offer(
                [entry], of: image, named: try Reference("registry.test/app@\(image)"))
        }
        #expect(states == [.upload, .upload, .upload, .wait])
        try await rig.index(SampleLayer(seed: 9), of: other)
    }

    @Test("a layer passes through a file that is smaller than it, and its node is slowed down before that is full")
    func backlog() async throws {
        let work = try HeldWork()
        let rig = try await IndexerRig(work: work.queue)
        let layer = SampleLayer(seed: 1, size: 9 << 20)
        func upload(_ piece: Int) async -> Int {
            let target = "\(IndexProtocol.uploadPath)\(layer.digest.hex)/\(piece << 20)"
            return await rig.post(target, Array(layer.bytes[(piece << 20)...].prefix(1 << 20))).status
        }
        #expect(try await rig.offer(layer, of: image) == .upload)
        for piece in 0..<4 {
            #expect(await upload(piece) == 200)
            #expect(rig.pauses.withLock { $0 } == max(0, piece - 1) * ClusterIndexer.maxPauses)
        }
        #expect(await upload(4) == 503)
        for piece in 4..<10 {
            if piece % 4 == 0 { await work.drain() }
            #expect(await upload(piece) == 200)
        }
        await work.drain()
        #expect(try await rig.offer(layer, of: image) == .indexed, "\(rig.events.withLock { $0 })")
    }

    @Test("pieces of an abandoned upload do not reach the next upload of that layer")
    func abandoned() async throws {
        let work = try HeldWork()
        let rig = try await IndexerRig(work: work.queue)
        let layer = SampleLayer(seed: 1, size: 2 << 20)
        #expect(try await rig.offer(layer, of: image, as: "stalls") == .upload)
        try await rig.client("stalls").upload([UInt8](repeating: 7, count: 2 << 20), of: layer.digest, at: 0)
        rig.now.withLock { $0 += ClusterIndexer.uploadTimeout }
        #expect(try await rig.offer(layer, of: image) == .upload)
        try await rig.client().upload(layer.bytes, of: layer.digest, at: 0)
        await work.drain()
        #expect(try await rig.offer(layer, of: image) == .indexed, "\(rig.events.withLock { $0 })")
        #expect(rig.metrics.indexes["failed"].value == 0 && rig.metrics.indexes["made"].value == 1)
    }

    @Test("more cores take more layers, within the same disk space", arguments: [1, 8, 64])
    func cores(_ cores: Int) {
        let capacity = IndexerCapacity(cores: cores, memory: 16 << 30, cacheBytes: 4 << 30)
        var running: [IndexProtocol.Layer] = []
        for size in [IndexerCapacity.smallLayer, IndexerCapacity.smallLayer + 1] {
            var layer = IndexProtocol.Layer(SampleLayer(seed: 1).layer)
            layer.size = size
            while running.count < 1000, capacity.admits(layer, besides: running) { running.append(layer) }
        }
        #expect(running.count == 2 * max(4, cores) && UInt64(running.count) * capacity.backlog == 2 << 30)
    }

    @Test("offers and uploads have limits")
    func limits() async throws {
        let rig: IndexerRig = try await IndexerRig()
        var states: [IndexProtocol.LayerState] = []
        for seed in 0...4 {
            states.append(try await rig.offer(SampleLayer(seed: UInt64(seed)), of: image, as: "n\(seed)"))
        }
        #expect(states == Array(repeating: .upload, count: 4) + [.wait])

        var entry: IndexProtocol.OfferedLayer = IndexProtocol.OfferedLayer(
            SampleLayer(seed: 9).layer, proof: image, canUpload: true)
        entry.layer.size = .max
        let reference: Reference = try Reference("registry.test/app@\(image)")
        let most: [IndexProtocol.OfferedLayer] = Array(repeating: entry, count: Limits.maxBlobsPerImage)
        #expect(try await Set(rig.client().offer(most, of: image, named: reference)) == [.failed])
        await #expect(throws: LazyIndexError.self) {
            try await rig.client().offer(most + [entry], of: image, named: reference)
        }
        let padded: [UInt8] =
            try OCIJSON.encode(IndexProtocol.Lookup(image: image))
            + Array(repeating: 32, count: IndexProtocol.maxQuerySize)
        #expect(await rig.post(IndexProtocol.lookupPath, padded).status == 400)
        #expect(await rig.post("/v1/gossip", []).status == 404 && IndexProtocol.bodyLimit(of: "/v1/gossip") == 0)
    }

    @Test("mutated requests, answers and cache files never yield a wrong part")
    func mutations() async throws {
        let seed: UInt64 = SeededGenerator.seedOfThisRun(environment: ProcessInfo.processInfo.environment)
        print("seed \(seed) (CHUNKD_TEST_SEED repeats it)")
        let random: Monitor<SeededGenerator> = Monitor(SeededGenerator(seed: seed))
        let mutated: @Sendable ([UInt8]) -> [UInt8] = { bytes in
            random.withLock { random in
                guard let at = bytes.indices.randomElement(using: &random) else { return bytes }
                switch Int.random(in: 0..<12, using: &random) {
                case 0: return Array(bytes[..<at])
                case 1: return Array(bytes[..<at]) + random.bytes(1) + bytes[(at + 1)...]
                case 2: return Array(bytes[..<at]) + Array("99999999999".utf8) + bytes[at...]
                default: return bytes
                }
            }
        }
        let rig: IndexerRig = try await IndexerRig()
        let client: IndexerClient = IndexerClient(
            IndexerRig.Connection { target, body in
                let path: String = String(decoding: mutated(Array(target.utf8)), as: UTF8.self)
                let answer: (status: Int, body: [UInt8]) = await rig.post(path, mutated(body))
                #expect(
                    [200, 400, 404, 409].contains(answer.status), "\(String(decoding: answer.body, as: UTF8.self))")
                return (answer.status, mutated(answer.body))
            })
        let layer: SampleLayer = SampleLayer(seed: 1)
        try await rig.index(layer, of: image)
        let part: Descriptor = try #require(try await rig.parts(layer, of: image)).headers
        let expected: [UInt8] = try await rig.read(part, layer, of: image)
        let reference: Reference = try Reference("registry.test/app@\(image)")
        var reads: Int = 0
        for round in 0..<400 {
            if round >= 300 {
                for name in try Directory.names(rig.directory) {
                    let path: String = "\(rig.directory)/\(name)"
                    let bytes: [UInt8] = mutated(try File(path: path, flags: O_RDONLY).contents(limit: 1 << 20))
                    try File(path: path, flags: O_WRONLY | O_TRUNC).writeAll(bytes, at: 0)
                }
                try rig.restart()
            }
            let offered: IndexProtocol.OfferedLayer = IndexProtocol.OfferedLayer(
                layer.layer, proof: other, canUpload: true)
            _ = try? await client.offer([offered], of: image, named: reference)
            try? await client.upload(layer.bytes, of: layer.digest, at: 0)
            _ = try? await client.index(of: image, layers: [layer.layer])
            #expect((try? await client.index(of: other, layers: [layer.layer])) == nil)
            guard let bytes = try? await client.part(part, of: layer.layer.diffID, in: image, limit: 1 << 20) else {
                continue
            }
            #expect(bytes == expected)
            reads += 1
        }
        #expect(reads > 0)
    }

    @Test("an indexer that accepts connections and never answers delays one request of a pull")
    func silent() async throws {
        let authority: TestAuthority = try await TestAuthority.make()
        let server: PythonServer = try PythonServer.start(module: "other_service")
        defer { server.stop() }
        let http: IndexerHTTP = IndexerHTTP(
            try #require(PeerAddress(server.host)), store: try await authority.store("node"))
        let start: ContinuousClock.Instant = .now
        var delayed: Int = 0
        for _ in 0..<20 {
            let error: PeerError? = await #expect(throws: PeerError.self) {
                try await IndexerClient(http).index(of: image, layers: [])
            }
            if error?.message.contains("was recently unavailable") != true { delayed += 1 }
        }
        // The indexer is tried again ten seconds after a failure.
        let elapsed: Duration = .now - start
        #expect(delayed <= 1 + Int(elapsed / .seconds(10)) && elapsed < .seconds(20))
        await http.stop()
    }
}
