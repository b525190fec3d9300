import AgentTelemetry
import Buckets
import Catalogue
import ChartPrograms
import ChunkCore
import Cluster
import Concurrency
import ControlAPI
import Downloads
import Eviction
import FetchScheduling
import Fetching
import HTTPServing
import ImageState
import Images
import LayerPulls
import LazyIndex
import LinuxSystem
import Logging
import Mirror
import OCISpec
import PeerNetwork
import RegistryClient
import Settings
import Telemetry

/// All parts of chunkd. `init` makes and connects them. `run` starts the agent's main loop, `FetchEngine.run`, on a
/// thread of its own, and then the servers and background tasks, until `stop`.
package final class AgentRuntime: Sendable {
    /// The configuration of one agent. Tests make their own.
    package struct Configuration: Sendable {
        package var settings: AgentSettings
        package var registry: RegistryConfiguration

        package init(settings: AgentSettings, registry: RegistryConfiguration) {
            self.settings = settings
            self.registry = registry
        }

        /// Reads settings and password files, so it blocks. `old` is described at `registryConfiguration`.
        package init(_ loader: SettingsLoader, keeping old: RegistryConfiguration? = nil) throws(SettingsError) {
            settings = try loader.load()
            registry = try settings.registryConfiguration(userAgent: "chunkd/\(chunkdVersion)", keeping: old)
        }
    }

    /// How often the gate's counters are read, uses are noted and the quota is checked.
    private static let maintenanceInterval = Duration.seconds(2)
    /// Threads return free memory when they end, which on a busy node they never do.
    private static let trimInterval: Duration = .seconds(10)
    /// Limits of threads that decompress, and that do blocking file work. They start on demand.
    private static let decodeThreads = max(2, Processors.usable)
    private static let diskThreads = 2

    package let service: AgentService
    package let metrics: AgentMetrics
    private let settings: AgentSettings
    let images: ImageService
    let gate: GateClient
    private let fetchQueue = FetchEventQueue()
    /// The engine is made on the thread that owns it.
    private let makeFetchEngine: @Sendable () -> FetchEngine
    let registry: RegistryClient
    private let buckets: BucketOrigin
    private let decoders: DecodePool
    let disk: WorkQueue
    private let logger: Logger
    let cluster: ClusterNode?
    /// Nil when scrubbing is off.
    private let scrubber: Scrubber?
    /// Nil unless OCI images are mirrored.
    let mirror: MirrorEndpoint?
    /// Nil without an indexer.
    private let indexerHTTP: IndexerHTTP?
    /// Nil without an indexer.
    private let indexOffers: IndexOffers?
    /// Nil unless the agent has peers, and can read containerd's blobs.
    private let containerdBlobs: ContainerdBlobs?
    /// Nil when no metrics are served.
    private let metricsEndpoint: MetricsEndpoint?
    private let localServers: [LocalServer]
    private let preheater: Preheater
    private let ports: PortRetainer
    private let services: ClusterServices
    private let startup: NodeStartup
    private let stopping: (stream: AsyncStream<Never>, continuation: AsyncStream<Never>.Continuation) =
        AsyncStream.makeStream()

    /// Opens the files that chunkd needs. This blocks on file I/O, so call it before anything waits for chunkd.
    /// - Parameter enrolledName: as for `ClusterNode`.
    package init(_ configuration: Configuration, logger: Logger, enrolledName: NodeName? = nil) throws {
        let settings = configuration.settings
        self.settings = settings
        self.logger = logger
        let metrics = AgentMetrics()
        self.metrics = metrics
        if settings.mirror.isOnly { metrics.mirrorOnly.set(1) }
        let directory = settings.stateDirectory + "/agent"
        try Directory.create(directory, mode: 0o700)
        let content = try ContentStore(directory: directory + "/content")
        let catalogue = try Self.catalogue(directory, logger)
        let fetching: FetchEngine.Settings = FetchEngine.Settings(settings)
        // Each slot fits the largest possible chunk. Unused slots take no memory, since a page exists only from its
        // first use.
        let arena = try Arena(slotSize: Limits.maxChunkSize, slotCount: fetching.slots.slots)
        disk = try WorkQueue("disk", threads: Self.diskThreads)
        let layerWork = try WorkQueue("layers", threads: Self.decodeThreads)
        decoders = try DecodePool(threads: Self.decodeThreads)
        let budget = SpaceBudget(directory: directory)
        registry = RegistryClient(
            configuration: configuration.registry, budget: budget, observer: metrics.observe)
        let fetchQueue = self.fetchQueue
        let spans = SpanRecorder()
        gate = try GateClient(
            path: settings.gateSocket, isAbsent: settings.mirror.isOnly, arena: arena, fetchQueue: fetchQueue,
            logger: logger)
        // These metrics are on the metrics page even when cluster or mirror is off.
        let (clusterMetrics, mirrorMetrics) = (ClusterMetrics(metrics.registry), MirrorMetrics(metrics.registry))
        cluster =
            settings.cluster.isEnabled
            ? try ClusterNode(
                ClusterNode.Dependencies(
                    settings: settings.cluster, fetchQueue: fetchQueue, gate: gate, metrics: metrics,
                    clusterMetrics: clusterMetrics, logger: logger, disk: disk, spans: spans),
                advertise: try Self.advertised(settings.cluster), enrolledName: enrolledName) : nil
        let sharing = SharingPolicy(
            publicImages: settings.cluster.publicImages, keyedImages: settings.cluster.keyedImages,
            unshared: settings.cluster.unsharedImages)
        let records: RegistryRecords? = try cluster.map {
            try RegistryRecords(
                $0, directory: directory + "/manifests", policy: sharing, visibility: configuration.registry.visibility)
        }
        let layers = KnownLayers(gate: gate, content: content, disk: disk)
        let link: (address: PeerAddress, store: IdentityStore)? = try Self.indexer(settings.indexer, cluster)
        indexerHTTP = link.map { IndexerHTTP($0.address, store: $0.store, originBytes: metrics.originBytes) }
        let indexer: IndexerClient? = indexerHTTP.map { IndexerClient($0) }
        buckets = .forAgent(settings, indexer: indexerHTTP, work: layerWork, fetchQueue: fetchQueue, logger: logger)
        registry.use(buckets: buckets)
        let pod = PodEnvironment()
        InstallerMetric.declare(in: metrics, pod: pod)
        services = ClusterServices(settings, cluster: cluster, indexer: indexerHTTP, controller: pod.controllerAddress)
        startup = NodeStartup(gate: gate, cluster: cluster, services: services, pod: pod, logger: logger)
        let spools = SpoolTable(cluster: cluster, budget: budget, keepsAll: indexer != nil)
        if let cluster, let (list, blobs) = pod.containerdContent {
            containerdBlobs = ContainerdBlobs(
                list: list, directory: blobs, cluster: cluster, policy: sharing, work: layerWork, logger: logger)
        } else {
            containerdBlobs = nil
        }
        let puller: LayerPuller = LayerPuller(
            registry: registry, gate: gate, layers: layers, work: layerWork, metrics: metrics, fetchQueue: fetchQueue,
            logger: logger)
        let dependencies = ImageDependencies(
            registry: registry, gate: gate, fetchQueue: fetchQueue, catalogue: catalogue, content: content, disk: disk,
            metrics: metrics, logger: logger, cluster: cluster, records: records)
        if let cluster { registry.shareSmallFiles(with: SmallFileExchange(cluster.metadata, node: dependencies)) }
        indexOffers = indexer.map { IndexOffers(indexer: $0, spools: spools, puller: puller, node: dependencies) }
        let indexes: IndexSources = IndexSources(
            dependencies, indexer: indexer, indexRepository: try? Reference(settings.indexer.repository))
        mirror =
            settings.mirror.enabled
            ? try MirrorEndpoint(
                settings.mirror, directory: directory + "/mirror", engine: puller.engine, spools: spools,
                registry: MirrorReach.registry(configuration),
                cluster: cluster,
                sharing: sharing, metrics: metrics, mirrorMetrics: mirrorMetrics, logger: logger,
                outages: records.map {
                    MirrorOutages(records: $0, seesTags: settings.snapshotter.enabled) {
                        await indexes.config(ofManifest: $0, in: $1)
                    }
                },
                containerdBlobs: pod.containerdBlobs,
                limit: { [fetchQueue] in try await fetchQueue.pay($0) })
            : nil
        images = ImageService(
            dependencies, settings: settings, indexes: indexes, layers: layers, puller: puller, spools: spools,
            sharing: sharing, offers: indexOffers, readDeadline: fetching.limits.readerDeadline,
            shrinkMirror: { [mirror] in await mirror?.shrinkCache(by: $0, unusedFor: $1) ?? 0 })
        mirror?.report(
            to: MirrorObserver(
                isNew: { [pulls = images.pulls] in await pulls.isNew($0) },
                notify: { [registry, pulls = images.pulls] pull in
                    if let credential = pull.credential { registry.noteAccepted(credential, for: pull.image) }
                    await pulls.noteMirrored(
                        pull.image, document: pull.document, by: pull.client, hasCredential: pull.credential != nil,
                        keys: pull.keys)
                },
                onConfigRequest: { [containers = images.containers] in
                    await containers.anticipatePull(of: $0, manifest: $1)
                }))
        preheater = Preheater(images, settings, ledgerPath: directory + "/preheat.json")
        metricsEndpoint = settings.metricsAddress.map { MetricsEndpoint($0, metrics: metrics, logger: logger) }
        localServers = LocalServer.all(settings, images, mirror?.pods)
        ports = PortRetainer(
            [metricsEndpoint?.servedPort, cluster?.port, mirror?.servedPort].compactMap { $0 }
                + localServers.map(\.servedPort),
            gate: gate, logger: logger)
        scrubber =
            settings.scrub.enabled
            ? Scrubber(settings.scrub, file: directory + "/scrub", dependencies, images: images.sync) : nil
        let sources: SourceTable = try SourceTable(
            configuration, registry: registry, peers: cluster?.chunks, layers: layers, work: layerWork,
            auditor: images.auditor)
        service = AgentService(
            images: images, settings: settings, stores: sources.storeNames, mirror: mirror, scrubber: scrubber,
            spans: spans, services: services)
        makeFetchEngine = { [decoders, table = images.table, node = images.dependencies] in
            FetchEngine(
                fetching, fetchQueue: fetchQueue, sources: sources, catalogue: catalogue, arena: arena,
                decoders: decoders, spans: spans, metrics: metrics, logger: logger,
                mayCopy: { await table.mayCopy(from: $0, to: $1, node) })
        }
        metrics.events.note(.started, "chunkd", "version \(chunkdVersion)")
    }

    private static func catalogue(_ directory: String, _ logger: Logger) throws -> Catalogue {
        let catalogue = try Catalogue(path: directory + "/catalogue.sqlite")
        switch catalogue.condition {
        case .opened, .created: break
        case .damaged(let damage):
            logger.error(
                "the catalogue was damaged and rebuilt: see docs/operate/storage.md, Damaged databases",
                metadata: [
                    "setAside": "\(damage.setAside ?? "")", "reason": "\(damage.reason)",
                    "complete": "\(damage.isComplete)",
                ])
        case .withoutSpace(let reason):
            logger.error(
                "the disk is full: unused images are removed; restart chunkd when there is space",
                metadata: ["directory": "\(directory)", "reason": "\(reason)"])
        }
        return catalogue
    }

    // MARK: - Running

    /// Makes `run` end in order: readers are served until a successor can take over.
    package func stop() { stopping.continuation.finish() }

    /// Runs until `stop`. Throws when another agent has the gate or the control socket.
    package func run() async throws {
        try Thread.start("fetch", stackSize: 512 << 10) { [makeFetchEngine] in makeFetchEngine().run() }.detach()
        do {
            try await serve()
        } catch {
            await end()
            throw error
        }
        await end()
    }

    private func serve() async throws {
        await Migrations.importOrigins(in: images.dependencies.catalogue)
        await preheater.restore()
        await followTagFallback(orElse: settings.cluster.tagFallback)
        await images.restoreShare(settings)
        await images.evictor.kept.restore(from: settings.stateDirectory)
        let onShortage: @Sendable () -> Void = { [weak self] in self?.noteShortage() }
        let control = try await ControlServer.start(
            path: settings.controlSocket, group: EventLoops.control, service: service, logger: logger,
            onShortage: onShortage)
        await metricsEndpoint?.run(
            gate: gate, cluster: cluster,
            obstacle: { [startup, run = settings.runDirectory] in startup.obstacle(query: $0, runDirectory: run) },
            announcement: { [startup] in startup.announcementObstacle }, onShortage: onShortage)
        cluster?.beginRestoring(.blobs)
        try await cluster?.run(EventLoops.peers, onShortage: onShortage)
        // Readers may be waiting for the gate's connection.
        await mirror?.run(waitsForImages: false, socket: PodEnvironment().mirrorSocket, onShortage: onShortage)
        if let ingest: String = PodEnvironment().containerdIngest {
            try ContainerdIngest.follow(ingest, for: service.bypassedPulls)
        }
        for server in localServers { await server.run(onShortage: onShortage) }
        try gate.start()
        logger.info(
            "serving",
            metadata: [
                "version": "\(chunkdVersion)", "control": "\(settings.controlSocket)",
                "metricsPort": "\(metricsEndpoint?.port.map(String.init) ?? "off")",
            ])
        let notices: NoticeRouter = NoticeRouter(
            images: images, status: service.status, registry: registry, ports: ports, gateSocket: settings.gateSocket)
        let result: Result<Void, any Error>? = await withThrowingTaskGroup(of: Void.self) { tasks in
            tasks.addTask { try await notices.followGate() }
            tasks.addTask { await notices.answerEngine() }
            tasks.addTask { await self.maintain() }
            tasks.addTask { await self.preheater.run() }
            if let retention = images.retention { tasks.addTask { await retention.run() } }
            tasks.addTask { await self.service.clusterStatus.recordHistory() }
            let pod = PodEnvironment()
            // Events are kept in memory, and operators read those of the pod.
            if !pod.isStandby { tasks.addTask { await self.announceLosses() } }
            if pod.isStandby { tasks.addTask { await self.keepCompletingImages() } }
            if pod.installation != nil, !gate.isAbsent { tasks.addTask { await self.keepSaving(self.settings) } }
            if let scrubber { tasks.addTask { await scrubber.run() } }
            if let cluster { tasks.addTask { await cluster.maintain() } }
            tasks.addTask {
                await withDiscardingTaskGroup { background in
                    background.addTask { await self.startup.run() }
                    background.addTask { await self.shareStoredBlobs() }
                    background.addTask { await self.services.followRemovals() }
                    for await _ in self.stopping.stream {}
                    background.cancelAll()
                }
            }
            let first: Result<Void, any Error>? = await tasks.nextResult()
            // Readers are served up to this point, so that a successor can take over a moment later.
            await cluster?.leave()
            tasks.cancelAll()
            return first
        }
        logger.info("stopping")
        await control.stop()
        try result?.get()
    }

    private func shareStoredBlobs() async {
        await mirror?.waitUntilRestored()
        // In a mirror-only pod, the container that writes the list starts after the agent's.
        await containerdBlobs?.restore(awaitingList: gate.isAbsent ? .seconds(10) : .zero)
        await cluster?.endRestoring(.blobs)
    }

    /// Applies the settings that a reload can change (`SettingsTable`). All others stay as they were at the start.
    /// `old` holds the settings in force until now.
    package func reload(_ configuration: Configuration, from old: AgentSettings) async {
        let settings = configuration.settings
        registry.reconfigure(configuration.registry)
        mirror?.reconfigure(MirrorReach.registry(configuration))
        images.dependencies.records?.fallback = settings.cluster.tagFallback
        fetchQueue.post(
            .hydrationRate(settings.hydrate.rateBytesPerSecond, usesIdleDisk: settings.hydrate.isRateAutomatic))
        await images.take(settings)
        await preheater.reload(settings)
        service.bandwidth.reload(settings, changedFrom: old)
    }

    /// Number of peer connections that are closed when no file descriptors are left.
    private static let shedAtOnce = 16

    /// Handles a server that could not accept a connection. Idle connections of peers are closed first, since peers
    /// open them again when they need them.
    private func noteShortage() {
        metrics.serving.shortages.increment()
        let closed = cluster?.shed(Self.shedAtOnce) ?? 0
        logger.error(
            "no file descriptors are left: raise the limit of this process (LimitNOFILE=)",
            metadata: ["limit": "\(DescriptorLimit.current)", "peersClosed": "\(closed)"])
    }

    private func announceLosses() async {
        let (directory, events) = (settings.stateDirectory + "/agent", metrics.events)
        repeat {
            await images.dependencies.disk.run { LossReports.announce(from: directory, to: events) }
        } while (try? await Task.sleep(for: .seconds(10))) != nil
    }

    private func maintain() async {
        var nextTrim: ContinuousClock.Instant = .now + Self.trimInterval
        while !Task.isCancelled {
            try? await Task.sleep(for: Self.maintenanceInterval)
            await ports.update()
            await followTagFallback(orElse: settings.cluster.tagFallback)
            containerdBlobs?.maintain()
            await images.maintain()
            await forgetUnneededCredentials()
            await buckets.maintain { await images.sync.allRepositories() }
            guard .now >= nextTrim else { continue }
            await images.dependencies.disk.run { Heap.trim() }
            nextTrim = .now + Self.trimInterval
        }
    }

    /// Deletes the stored credentials of repositories that have no incomplete image on this node. Most calls return at
    /// once: chunkgate is asked only while credentials are stored, and at most every ten seconds.
    func forgetUnneededCredentials() async {
        if registry.areRecordsDue(), let repositories = await images.sync.allRepositories() {
            await registry.keepRecords(only: repositories)
        }
        await registry.keepCredentials {
            await images.sync.incompleteRepositories(onlyInUse: $0)?.union(buckets.pendingDownloads.map(\.repository))
        }
    }

    private func end() async {
        await metricsEndpoint?.stop()
        for server in localServers { await server.stop() }
        await mirror?.stop()
        indexOffers?.stop()
        await indexerHTTP?.stop()
        await cluster?.leave()
        await cluster?.stop()
        gate.stop()
        fetchQueue.stop()
        await registry.shutDown()
        decoders.stop()
        disk.stop()
    }
}
