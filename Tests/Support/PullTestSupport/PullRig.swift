import ChunkCore
import Glibc
import Integrity
import LinuxSystem
import Logging
import NIOCore
import NIOPosix
import PeerNetwork
import PeerTestSupport
import Settings
import Synchronization
import Telemetry
import TestSupport
import Testing

@testable import AgentTelemetry
@testable import Cluster
@testable import Concurrency
@testable import Downloads
@testable import Fetching
@testable import ImageState
@testable import Images
@testable import LayerPulls
@testable import OCISpec
@testable import RegistryClient

/// A gate that takes layers of OCI images, and checks their digests.
final class LayerGate: Sendable {
    let path: String
    private let listener: PacketSocket
    private let drafts = Mutex<[Digest: [UInt8]]>([:])
    /// Bytes that were given in all, and bytes that the disk has for a layer.
    let taken = Mutex(0)
    let room = Mutex(Int.max)
    /// Whether another image's index provides each layer as soon as its first bytes arrive.
    let dropsDrafts = Mutex(false)
    /// The files of models that are being written, by layer ID.
    private let models = Mutex<[Digest: (content: FileContent, draft: File)]>([:])
    private let complete = Mutex<Set<Digest>>([])

    init(path: String) throws {
        self.path = path
        listener = try PacketSocket.listen(path: path, mode: 0o600)
        try Thread.start("layer-gate") { [listener, weak self] in
            while let socket = try? listener.accept() {
                while let message = try? socket.receive(
                    limit: GateProtocol.maxFrameSize, maxDescriptors: GateProtocol.maxDescriptors),
                    let (request, number) = try? GateProtocol.decodeRequest(message.bytes), let self
                {
                    let answer: GateProtocol.Event
                    if case .hello = request {
                        answer = .helloReply(integrityGap: false, epoch: 1)
                    } else {
                        let errno = self.take(request, message.descriptors)
                        answer = .reply(errno: UInt32(errno), value: 0, message: "")
                    }
                    var draft: File?
                    if case .beginFile(let file, _) = request {
                        draft = self.models.withLock { $0[file.layerID]?.draft }
                    } else if case .resumeFile(let layer, _) = request {
                        // It keeps nothing of earlier downloads.
                        draft = self.models.withLock { $0[layer]?.draft }
                    }
                    try? socket.send(GateProtocol.encode(answer, number: number), descriptors: draft.map { [$0] } ?? [])
                }
            }
        }.detach()
    }

    deinit { listener.shutdown() }

    /// Layers whose archives had the right digests.
    var layers: Set<Digest> { complete.withLock { $0 } }

    /// Whether a layer has begun and neither ended nor been given up.
    var isWriting: Bool { drafts.withLock { !$0.isEmpty } }

    private func take(_ request: GateProtocol.Request, _ files: [File]) -> Int32 {
        switch request {
        case .appendLayer(let layer, count: 0): drafts.withLock { $0[layer] = nil }
        case .resumeFile: return 0
        case .beginLayer(let layer) where dropsDrafts.withLock({ $0 }) && layers.contains(layer): return EEXIST
        case .appendLayer(let layer, _) where dropsDrafts.withLock({ $0 }):
            complete.withLock { _ = $0.insert(layer) }
            return ENOENT
        case .beginLayer(let layer): drafts.withLock { $0[layer] = [] }
        case .beginFile(let file, let again):
            if !again, layers.contains(file.layerID) { return EEXIST }
            guard let draft = try? File.memory(name: "draft") else { return ENOMEM }
            models.withLock { $0[file.layerID] = (file, draft) }
            drafts.withLock { $0[file.layerID] = [] }
        case .appendLayer(let layer, let count):
            guard let bytes = try? files.first?.bytes(at: 0, count: Int(count)) else { return EINVAL }
            taken.withLock { $0 += bytes.count }
            let size = drafts.withLock { drafts in
                drafts[layer]?.append(contentsOf: bytes)
                return drafts[layer]?.count ?? 0
            }
            if size > room.withLock({ $0 }) { return ENOSPC }
            try? models.withLock { $0[layer]?.draft }?.writeAll(bytes, at: UInt64(max(0, size - bytes.count)))
        case .endLayer(let layer):
            let digest = models.withLock { $0.removeValue(forKey: layer)?.content.digest } ?? layer
            guard let bytes = drafts.withLock({ $0.removeValue(forKey: layer) }), SHA256.hash(bytes) == digest else {
                return digest == layer ? EIO : EBADMSG
            }
            complete.withLock { _ = $0.insert(layer) }
        default: return ENOENT
        }
        return 0
    }
}

/// A node in this process that pulls layers whole.
final class PullRig: Sendable {
    let cluster: ClusterNode
    let spools: SpoolTable
    let metrics = AgentMetrics()
    let gate: LayerGate
    private let client: GateClient
    let registry: RegistryClient
    let puller: LayerPuller
    let files: FilePuller
    let directory: String
    private let group = MultiThreadedEventLoopGroup(numberOfThreads: 1)
    private let work: WorkQueue
    private let maintenance: Task<Void, Never>

    init(
        _ host: String, directory: String, credential: RegistryCredential?, _ files: IdentityFiles,
        _ domain: TrustDomain,
        port: UInt16, seed: UInt16
    ) async throws {
        try Directory.create(directory, mode: 0o700)
        var logger = Logger(label: "test") { _ in SwiftLogNoOpLogHandler() }
        logger.logLevel = .critical
        var settings = AgentSettings.defaults.cluster
        settings.certFile = files.certificate
        settings.keyFile = files.key
        settings.caFile = files.bundle
        settings.trustDomain = "\(domain)"
        settings.listen = AgentSettings.ListenAddress(host: "127.0.0.1", port: Int(port))
        settings.seeds = "127.0.0.1:\(seed)"
        work = try WorkQueue("test", threads: 2)
        gate = try LayerGate(path: directory + "/gate.sock")
        client = try GateClient(
            path: gate.path, arena: try Arena(slotSize: 4096, slotCount: 1), fetchQueue: FetchEventQueue(),
            logger: logger)
        try client.start()
        var configuration = RegistryConfiguration(
            hosts: [host: HostConfiguration(usesPlainHTTP: true, credential: credential)])
        configuration.retry = RetryPolicy(maxAttempts: 1, circuitThreshold: 1000)
        registry = RegistryClient(configuration: configuration)
        let cluster = try ClusterNode(
            ClusterNode.Dependencies(
                settings: settings, fetchQueue: FetchEventQueue(), gate: client, metrics: metrics,
                clusterMetrics: ClusterMetrics(metrics.registry), logger: logger, disk: work, spans: SpanRecorder()),
            advertise: try #require(PeerAddress("127.0.0.1:\(port)")))
        self.cluster = cluster
        spools = SpoolTable(cluster: cluster, budget: SpaceBudget(directory: directory))
        puller = LayerPuller(
            registry: registry, gate: client,
            layers: KnownLayers(
                gate: client, content: try ContentStore(directory: directory + "/content"), disk: work), work: work,
            metrics: metrics)
        self.directory = directory
        self.files = FilePuller(
            puller, ledger: FileLedger(content: try ContentStore(directory: directory + "/content"), disk: work),
            scratchDirectory: directory, extraPieces: 32)
        try await cluster.run(group)
        maintenance = Task { await cluster.maintain() }
    }

    /// Stops the periodic announcements, as if the next one were late.
    func holdAnnouncements() async {
        maintenance.cancel()
        await maintenance.value
    }

    /// Blocks the thread that serves peers, handshakes included. Returns once it is blocked.
    func stall(milliseconds: UInt32) async {
        await withCheckedContinuation { continuation in
            group.next().execute {
                continuation.resume()
                // The pause is the stall that is tested.
                usleep(milliseconds * 1000)
            }
        }
    }

    func stop() async throws {
        maintenance.cancel()
        await cluster.stop()
        client.stop()
        await registry.shutDown()
        work.stop()
        try await group.shutdownGracefully()
    }

    /// Pulls the layers of an image, under keys from its manifest, and expects them to be right.
    /// - Parameter diffID: the digest of the only layer's archive, if that is compressed with gzip.
    func pull(_ image: PushedImage, diffID: Digest? = nil, from origin: PieceSource? = nil)
        async throws
    {
        let layers = zip(image.digests, image.blobs).dropFirst().map { digest, bytes in
            OCISpec.OCIImage.Layer(
                descriptor: Descriptor(
                    mediaType: MediaTypes.ociLayerTar, digest: digest, size: UInt64(bytes.count)),
                compression: diffID == nil ? .none : .gzip, diffID: diffID ?? digest)
        }
        let named = layers.map { (blob: $0.descriptor, key: image.key(of: $0.descriptor.digest)) }
        let shared = await spools.join(named, from: source(image.pulled))
        defer { for spool in shared.values { spool.end() } }
        let routes = DownloadContext(pieces: shared)
        try await puller.pull(layers, of: [origin ?? source(image.repository)], with: routes, progress: { _ in })
        #expect(gate.layers.isSuperset(of: layers.map(\.diffID)))
    }

    /// The spool of an image's first layer, in a file of the test's own.
    func share(_ image: PushedImage, in file: File) -> LayerSpool {
        let spool = LayerSpool(
            image.descriptor(1), key: image.key(of: image.digests[1]), from: source(image.repository),
            budget: SpaceBudget(directory: directory)
        ) { BlobDraft(file) }
        spool.begin()
        return spool
    }

    func source(_ origin: Reference) -> PieceSource { puller.source(origin, for: nil, peers: cluster) }

    func bytes(from source: String) -> UInt64 { metrics.fetchedBytes[source].value }
}
