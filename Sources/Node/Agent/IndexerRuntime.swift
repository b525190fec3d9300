import ChunkModel
import Cluster
import Glibc
import HTTPServing
import LazyIndex
import LinuxSystem
import Logging
import NodeBase
import OCISpec
import PeerTransport
import RegistryClient
import Settings
import Telemetry

/// chunkd as the cluster's indexer (`--role indexer`). It has no chunkgate, and reads whole images: docs/formats/lazy.md,
/// "The indexer".
final class IndexerRuntime: Sendable {
    /// How often the certificate's files are looked at.
    private static let identityInterval = Duration.seconds(5)
    private static let maxFile = 1 << 20

    private let settings: AgentSettings
    private let registry: RegistryClient
    private let maker: IndexMaker
    private let place: Reference?
    private let store: IdentityStore
    private let metrics = AgentMetrics()
    private let work: WorkQueue
    /// For certificate files, which must not wait until a layer has been read.
    private let disk: WorkQueue
    private let logger: Logger
    private let requests = IndexerServer()
    private let stopping: (requests: AsyncStream<Never>, end: AsyncStream<Never>.Continuation)

    /// Reads files, so it blocks.
    init(_ configuration: AgentRuntime.Configuration, logger: Logger) throws {
        settings = configuration.settings
        self.logger = logger
        guard let domain = TrustDomain(settings.cluster.trustDomain), settings.cluster.isEnabled,
            !settings.indexer.certFile.isEmpty, !settings.indexer.keyFile.isEmpty
        else {
            throw AgentError(
                .cluster,
                "an indexer needs cluster.certFile and keyFile to be reached, and indexer.certFile and keyFile to sign")
        }
        store = IdentityStore(files: IdentityFiles(settings.cluster), trustDomain: domain)
        do throws(IdentityError) { _ = try store.require() } catch { throw AgentError(.cluster, error.message) }
        registry = RegistryClient(configuration: configuration.registry, observer: metrics.observe)
        work = try WorkQueue("index", threads: 1)
        disk = try WorkQueue("disk", threads: 1)
        place = settings.indexer.repository.isEmpty ? nil : try Reference(settings.indexer.repository)
        let signer = try IndexMaker.Signer(
            certificate: try File(path: settings.indexer.certFile, flags: O_RDONLY).contents(limit: Self.maxFile),
            key: try File(path: settings.indexer.keyFile, flags: O_RDONLY).contents(limit: Self.maxFile))
        maker = IndexMaker(
            registry: registry, signer: signer, work: work, directory: settings.stateDirectory + "/agent")
        let (requests, end) = AsyncStream.makeStream(of: Never.self)
        stopping = (requests, end)
    }

    func stop() { stopping.end.finish() }

    /// Runs until `stop`.
    func run() async throws {
        let listen = settings.cluster.listen
        let server = try await PeerServer.start(
            host: listen.host, port: listen.port, group: EventLoops.peers, store: store, handler: requests)
        var telemetry: HTTPServer?
        if let address = settings.metricsAddress {
            telemetry = try await TelemetryServer.start(
                host: address.host, port: address.port, group: EventLoops.metrics, registry: metrics.registry,
                onLoss: metrics.serving.losses(at: .metrics), onShortage: {}, readiness: { .ready })
        }
        logger.info("ready", metadata: ["version": "\(chunkdVersion)", "role": "indexer", "port": "\(server.port)"])
        await withTaskGroup(of: Void.self) { tasks in
            tasks.addTask { [self] in await requests.run { await make($0) } }
            tasks.addTask { [self] in
                while !Task.isCancelled {
                    try? await Task.sleep(for: Self.identityInterval)
                    await disk.run { [store] in store.tick() }
                    server.tick()
                }
            }
            tasks.addTask { [self] in for await _ in stopping.requests {} }
            await tasks.next()
            tasks.cancelAll()
        }
        logger.info("stopping")
        await server.drain(grace: .zero)
        await telemetry?.stop()
        await registry.shutDown()
        work.stop()
        disk.stop()
    }

    private func make(_ image: Reference) async -> Bool {
        do {
            let made = try await maker.make(
                image, platform: .current, in: RegistryIndexStore(registry, place ?? image),
                annotations: [RegistryClient.createdAnnotation: UTCTime.text(unixSeconds: WallClock.seconds)]
            ) { _, _ in }
            metrics.indexes["made"].increment()
            logger.info(
                "index made",
                metadata: [
                    "image": "\(image)", "layers": "\(made.layers)", "reusedLayers": "\(made.reusedLayers)",
                    "imageBytes": "\(made.imageSize)", "indexBytes": "\(made.indexSize)",
                ])
            return true
        } catch {
            metrics.indexes["failed"].increment()
            logger.error("no index was made", metadata: ["image": "\(image)", "error": "\(error)"])
            return false
        }
    }
}
