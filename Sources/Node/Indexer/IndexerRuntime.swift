import AgentTelemetry
import Buckets
import ChunkCore
import Cluster
import Concurrency
import ControlAPI
import Glibc
import HTTPServing
import LazyIndex
import LinuxSystem
import Logging
import PeerNetwork
import RegistryClient
import Settings
import Telemetry

/// chunkd as the cluster's indexer (`--role indexer`). It has no chunkgate. It indexes the layers that nodes upload, and
/// serves the indexes: docs/internals/formats/lazy.md, "The indexer".
package final class IndexerRuntime: Sendable {
    /// How often the certificate's files are looked at.
    private static let identityInterval = Duration.seconds(5)

    private let settings: AgentSettings
    /// Reads the objects of buckets.
    private let client: RegistryClient
    private let handler: ClusterIndexerServer
    private let store: IdentityStore
    private let signer: @Sendable () throws -> IndexMaker.Signer
    private let metrics = AgentMetrics()
    private let work: WorkQueue
    /// For certificate files, which must not wait until a layer has been read.
    private let disk: WorkQueue
    private let logger: Logger
    private let stopping: (stream: AsyncStream<Never>, continuation: AsyncStream<Never>.Continuation) =
        AsyncStream.makeStream()

    /// Reads files, so it blocks.
    package init(_ settings: AgentSettings, registries: RegistryConfiguration, logger: Logger) throws {
        self.settings = settings
        self.logger = logger
        guard let domain = TrustDomain(settings.cluster.trustDomain), settings.cluster.isEnabled,
            !settings.indexer.certFile.isEmpty, !settings.indexer.keyFile.isEmpty
        else {
            throw AgentError(
                .cluster,
                "an indexer needs cluster.certFile and keyFile to be reached, and indexer.certFile and keyFile to sign")
        }
        store = IdentityStore(files: IdentityFiles(settings.cluster), trustDomain: domain)
        work = try WorkQueue("index", threads: max(2, Processors.usable))
        disk = try WorkQueue("disk", threads: 1)
        let directory: String = settings.stateDirectory + "/agent"
        let signer = Self.signer(settings.indexer, logger: logger)
        self.signer = signer
        // The certificates may arrive later. Until then connections are refused, and nodes retry.
        if let failure = store.failure {
            logger.warning("the indexer is waiting for its certificate", metadata: ["error": "\(failure.message)"])
        }
        try Directory.create(directory, mode: 0o700)
        let indexer: ClusterIndexer = try ClusterIndexer(
            directory: directory + "/indexes", cacheBytes: settings.indexer.cacheBytes,
            capacity: IndexerCapacity(
                cores: Processors.usable, memory: IndexerMemory.limit(), cacheBytes: settings.indexer.cacheBytes),
            ClusterIndexer.Dependencies(
                signer: signer, disk: disk, work: work, metrics: metrics, report: { Self.log($0, to: logger) }))
        client = RegistryClient(configuration: registries, observer: metrics.observe)
        let objects = ObjectIndexer(
            allowed: settings.s3.endpoints, client: client, Self.objectStore(indexer, work: work, logger: logger))
        handler = ClusterIndexerServer(indexer: indexer, objects: objects, originBytes: metrics.originBytes)
    }

    private static func objectStore(_ indexer: ClusterIndexer, work: WorkQueue, logger: Logger)
        -> ObjectIndexer.Dependencies
    {
        ObjectIndexer.Dependencies(
            work: work, find: { await indexer.statements(about: $0) },
            store: { try await indexer.store(statement: $0) },
            report: { object, failure in
                guard let failure else { return logger.info("object read", metadata: ["object": "\(object)"]) }
                logger.error("cannot read an object", metadata: ["object": "\(object)", "error": "\(failure)"])
            })
    }

    /// Reads the signer at each call. Each new key is logged, so that an operator can distrust it when it is gone.
    private static func signer(
        _ settings: AgentSettings.Indexer, logger: Logger
    ) -> @Sendable () throws -> IndexMaker.Signer {
        let logged = Monitor<Set<Digest>>([])
        return {
            let signer = try IndexMaker.Signer(certificateFile: settings.certFile, keyFile: settings.keyFile)
            if logged.withLock({ $0.insert(signer.keyID).inserted }) {
                logger.info("using a signing key", metadata: ["key": "\(signer.keyID)"])
            }
            return signer
        }
    }

    private static func log(_ event: ClusterIndexer.Event, to logger: Logger) {
        switch event {
        case .made(let image, let layers, let bytes):
            logger.info(
                "index created", metadata: ["image": "\(image)", "layers": "\(layers)", "indexBytes": "\(bytes)"])
        case .madeFiles(let model): logger.info("index created", metadata: ["image": "\(model)"])
        case .failed(let image, let error):
            logger.error("indexing failed", metadata: ["image": "\(image)", "error": "\(error)"])
        }
    }

    package func stop() { stopping.continuation.finish() }

    /// Runs until `stop`.
    package func run() async throws {
        let listen = settings.cluster.listen
        let server = try await PeerServer.start(
            host: listen.host, port: listen.port, group: EventLoops.peers, store: store, handler: handler)
        let ready: Gauge = IndexerMetrics(metrics.registry).ready
        metrics.registry.onCollect { [store] in
            let isValid: Bool = Double(store.current?.notAfter ?? 0) > WallClock.seconds
            ready.set(isValid ? 1.0 : 0.0)
        }
        var telemetry: HTTPServer?
        if let address = settings.metricsAddress {
            telemetry = try await TelemetryServer.start(
                host: address.host, port: address.port, group: EventLoops.metrics, registry: metrics.registry,
                onLoss: metrics.serving.losses(at: .metrics), onShortage: {}, readiness: { .ready })
        }
        logger.info("ready", metadata: ["version": "\(chunkdVersion)", "role": "indexer", "port": "\(server.port)"])
        await withTaskGroup(of: Void.self) { tasks in
            tasks.addTask { [self] in
                while !Task.isCancelled {
                    try? await Task.sleep(for: Self.identityInterval)
                    await disk.run { [store, signer] in
                        store.tick()
                        // A key can leak without having been used.
                        _ = try? signer()
                    }
                    server.tick()
                }
            }
            tasks.addTask { [self] in for await _ in stopping.stream {} }
            await tasks.next()
            tasks.cancelAll()
        }
        logger.info("stopping")
        await server.drain(grace: .zero)
        await telemetry?.stop()
        await client.shutDown()
        work.stop()
        disk.stop()
    }
}
