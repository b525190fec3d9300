import AgentTelemetry
import ChunkCore
import Cluster
import Concurrency
import ControlAPI
import Downloads
import Glibc
import HTTPServing
import HTTPTransfer
import LinuxSystem
import Logging
import OCISpec
import RegistryClient
import Settings
import Synchronization
import Telemetry

/// The mirror with all its parts. It has its own transfers, disk threads and event loops, so that a reader of a mounted
/// image never waits for it.
package final class MirrorEndpoint: Sendable {
    /// Number of threads that read, write and hash blobs. There are several, so that a large blob does not hold up the
    /// others.
    static let diskThreads: Int = max(3, Processors.usable)
    /// Limit of requests per operation. It is low, since containerd goes on at the registry by itself.
    private static let attempts = 2
    private static let maintenanceInterval: Duration = .seconds(5)

    let service: MirrorService
    /// Nil unless pods are served.
    package let pods: PodMirror?
    private var services: [MirrorService] { [service, pods?.service].compactMap { $0 } }
    private let settings: AgentSettings.Mirror
    private let following = Mutex<Task<Void, Never>?>(nil)
    private let registry: RegistryClient
    private var dependencies: MirrorService.Dependencies { service.dependencies }
    private let server = Mutex<HTTPServer?>(nil)
    package let servedPort: ServedPort

    /// Opens the cache. This blocks on file I/O.
    /// - Parameter containerdBlobs: the directory of containerd's blobs, if they may replace the cache's copies.
    /// - Parameter limit: waits until the rate limits allow so many bytes from a registry.
    package init(
        _ settings: AgentSettings.Mirror, directory: String, engine: DownloadEngine, spools: SpoolTable,
        registry configuration: RegistryConfiguration,
        cluster: ClusterNode?, sharing: SharingPolicy, metrics: AgentMetrics,
        mirrorMetrics: MirrorMetrics, logger: Logger, outages: MirrorOutages? = nil, containerdBlobs: String? = nil,
        limit: @escaping @Sendable (Int) async throws -> Void
    ) throws {
        self.settings = settings
        servedPort = ServedPort(.mirror, settings.listen, metrics, logger)
        registry = RegistryClient(
            configuration: Self.impatient(configuration), budget: spools.budget, observer: metrics.observe)
        let disk: WorkQueue = try WorkQueue("mirror", threads: Self.diskThreads)
        let cache = try BlobCache(
            directory: directory, quota: settings.quotaBytes, budget: spools.budget, work: disk,
            containerdBlobs: containerdBlobs,
            softQuotaGrace: settings.isOnly ? BlobCache.rolloutTime : nil
        ) { event in
            switch event {
            case .evicted: mirrorMetrics.evicted.increment()
            case .sentToPeer(let bytes): mirrorMetrics.sentToPeers.increment(by: bytes)
            }
        }
        let accesses: MirrorAccesses = MirrorAccesses(registry, nodeCredentials: settings.usesNodeCredentials)
        let meter = DownloadMeter(
            admit: { if $1 != nil { try await limit(Int($0)) } },
            record: { bytes, registry, _ in
                let source: String = registry == nil ? "peer" : "registry"
                mirrorMetrics.bytes[source].increment(by: bytes)
                metrics.downloadedBytes[source].increment(by: bytes)
            })
        service = MirrorService(
            MirrorService.Dependencies(
                registries: Set(settings.registries), accesses: accesses, cache: cache,
                records: try SharedImageRecords(directory: directory + "/images"), disk: disk, cluster: cluster,
                sharing: sharing, engine: engine, spools: spools, meter: meter, metrics: metrics,
                mirrorMetrics: mirrorMetrics,
                logger: logger, outages: outages))
        pods = try settings.serviceListen.map { [node = service.dependencies] _ in
            try PodMirror(
                beside: node, registries: settings.serviceRegistries, directory: directory + "/pods",
                configuration: Self.impatient(configuration))
        }
        limitRegistries(configuration)
    }

    /// The images that the mirror has seen, and whether each is chunkd's.
    package var manifests: ManifestNotes { service.manifests }

    /// When the last request for a manifest or a blob arrived.
    package var lastRequest: ContinuousClock.Instant? { service.lastRequest.withLock { $0 } }

    package func report(to observer: MirrorObserver) { service.pullObserver.withLock { $0 = observer } }

    /// The values for `chunkctl stat`.
    package var stat: MirrorStat { dependencies.mirrorMetrics.stat(quota: settings.quotaBytes) }

    /// The images that have a layer here, by digest. Sizes are compressed, and a piece counts as a chunk.
    package var images: [ImageSummary] {
        service.imageTable.withLock { $0.all }.map { image in
            ImageSummary(
                manifestDigest: image.manifest, references: [image.repository.name], mounted: false, tainted: false,
                pinned: false, quarantined: false, mountPath: "", bootstrapBytes: 0,
                blobs: image.blobs.dropFirst().map(summary))
        }.filter { $0.residentBytes > 0 }
    }

    private func summary(of layer: Descriptor) -> BlobSummary {
        let isHere: Bool = dependencies.cache.stored(layer) != nil
        let size: UInt64 = min(layer.size, LayerPieces.maxBlobSize)
        let pieces = UInt64(LayerPieces.count(in: size))
        return BlobSummary(
            digest: layer.digest, rawBytes: size, residentBytes: isHere ? size : 0, chunks: pieces,
            residentChunks: isHere ? pieces : 0, fullyCached: isHere)
    }

    /// How the cluster view knows the shared images.
    package var identities: [Digest: ImageIdentity] {
        service.imageTable.withLock { $0.all }.filter { $0.sharing != nil }.reduce(into: [:]) { identities, image in
            identities[image.manifest] = ImageIdentity(
                image.manifest, from: image.repository.name, key: image.sharing?.reportKey)
        }
    }

    /// Frees about `bytes` of the cache, from blobs that have been unused for `age`. Returns the bytes freed.
    package func shrinkCache(by bytes: UInt64, unusedFor age: Duration) async -> UInt64 {
        let freed: UInt64 = await dependencies.disk.run { [cache = dependencies.cache] in
            cache.shrink(by: bytes, unusedFor: age)
        }
        dependencies.mirrorMetrics.cacheBytes.set(dependencies.cache.bytes)
        return freed
    }

    private func maintain() {
        let task = Task { [dependencies, clientSpace = service.clientSpace] in
            // It runs once more when the mirror stops, so that a discarded layer outlasts a restart.
            while !Task.isCancelled {
                try? await Task.sleep(for: Self.maintenanceInterval)
                clientSpace.expire()
                await dependencies.disk.run { dependencies.cache.followContainerd() }
                dependencies.mirrorMetrics.cacheBytes.set(dependencies.cache.bytes)
            }
        }
        following.withLock { $0 = task }
    }

    private static func impatient(_ configuration: RegistryConfiguration) -> RegistryConfiguration {
        var configuration = configuration
        configuration.servesOthers = true
        configuration.retry.maxAttempts = min(attempts, configuration.retry.maxAttempts)
        return configuration
    }

    /// A caller that may name any registry could use the proxy with the node's
    /// credentials for it, so `*` has no effect behind a proxy that needs credentials.
    private func limitRegistries(_ configuration: RegistryConfiguration) {
        var names: Set<String> = Set(settings.registries)
        if configuration.proxy.hasCredentials, names.remove(MirrorRequest.everyRegistry) != nil {
            dependencies.logger.warning(
                "the proxy URL has credentials, so mirror.registries ignores *: name each registry")
        }
        service.served.withLock { [names] in $0 = names }
    }

    /// Uses this configuration to reach registries from now on.
    package func reconfigure(_ configuration: RegistryConfiguration) {
        limitRegistries(configuration)
        registry.reconfigure(Self.impatient(configuration))
        dependencies.accesses.forget()
        pods?.reconfigure(Self.impatient(configuration))
    }

    /// Serves until `stop`. The cluster must be running.
    /// - Parameter waitsForImages: whether to return only once the images of an earlier process are shared again.
    /// - Parameter socket: where to listen if a relay has the port.
    package func run(
        waitsForImages: Bool = true, socket: String? = nil, onShortage: @escaping @Sendable () -> Void = {}
    ) async {
        dependencies.engine.localBlobs.withLock { $0 = service }
        maintain()
        for service in services { service.restoring.withLock { $0 = Task { await service.restore() } } }
        if waitsForImages { await waitUntilRestored() }
        await servedPort.open { [self] in
            let server = try await listen(socket: socket, onShortage: onShortage)
            self.server.withLock { $0 = server }
            return server.channel
        }
        dependencies.logger.info(
            "mirroring registries",
            metadata: [
                "address": .string(socket ?? "\(settings.listen.host):\(port)"),
                "registries": "\(settings.registries.joined(separator: ","))",
            ])
    }

    /// Returns when the images of an earlier process are shared again. Call it after `run`.
    package func waitUntilRestored() async {
        for service in services { await service.restoring.withLock { $0 }?.value }
    }

    private func listen(socket: String?, onShortage: @escaping @Sendable () -> Void) async throws -> HTTPServer {
        guard let socket else {
            return try await HTTPServer.start(
                host: settings.listen.host, port: settings.listen.port, group: EventLoops.mirror, policy: .mirror,
                onLoss: dependencies.metrics.serving.losses(at: .mirror), onShortage: onShortage,
                respond: PlainDownloads(of: PrefixedResponder(service), dependencies.metrics).respond)
        }
        unlink(socket)
        let file: File = try StreamListener.bind(path: socket)
        // The relay is in the agent's group.
        try retrying("chmod", socket) { chmod(socket, 0o660) }
        return try await HTTPServer.start(
            socket: try StreamListener.duplicate(file), group: EventLoops.mirror, policy: .mirror,
            respond: PlainDownloads(of: PrefixedResponder(service), dependencies.metrics).respond)
    }

    /// The bound port; 0 while there is none.
    var port: Int { server.withLock { $0?.port } ?? 0 }

    package func stop() async {
        await waitUntilRestored()
        for task in services.map({ $0.reviewing.withLock { $0.take() } }) + [following.withLock { $0.take() }] {
            task?.cancel()
            await task?.value
        }
        service.pullObserver.withLock { $0 = nil }
        dependencies.engine.localBlobs.withLock { $0 = nil }
        for service in services { service.isStopped.store(true, ordering: .relaxed) }
        servedPort.close()
        let server: HTTPServer? = server.withLock { $0.take() }
        await server?.stop()
        await registry.shutDown()
        await pods?.registry.shutDown()
        for service in services { service.dependencies.disk.stop() }
    }
}
