import Access
import AgentTelemetry
import Catalogue
import ChunkCore
import Cluster
import Concurrency
import Downloads
import Eviction
import FetchScheduling
import Fetching
import ImageState
import LayerPulls
import LinuxSystem
import Logging
import Prefetching
import RegistryClient
import Settings
import Synchronization

/// Creates the image types, each from those before it, and runs their periodic work.
///
/// As a struct, it would add 160 kB of copying code to every struct that holds it.
package final class ImageService: Sendable {
    package let dependencies: ImageDependencies
    package let table: ImageTable = ImageTable()
    package let locks: ImageLocks = ImageLocks()
    package let preheat: PreheatHolds = PreheatHolds()
    private let sweeper: MetadataSweeper = MetadataSweeper()
    package let recorder: ImageRecorder
    package let resolver: ImageResolver
    package let pulls: PullSources
    package let queries: ImageQueries
    private let spools: SpoolTable
    private let hydrator: Hydrator
    private let replayer: TraceReplayer
    package let evictor: Evictor
    package let space: SpaceManager
    package let opener: ImageOpener
    package let containers: PullCoordinator
    private let starts: StartWaits
    package let sync: GateSync
    private let recovery: KeyRecovery
    package let stranded: StrandedImages
    package let auditor: IndexAuditor
    package let stalls: StalledDownloads
    package let downloads: DownloadBoard
    package let deliveries: FileDeliveries
    /// Nil without peers.
    package let retention: RetentionService?

    package init(
        _ dependencies: ImageDependencies, settings: AgentSettings, indexes sources: IndexSources, layers: KnownLayers,
        puller: LayerPuller, spools: SpoolTable, sharing: SharingPolicy, offers: IndexOffers?,
        readDeadline: Duration, shrinkMirror: @escaping SpaceManager.Shrink
    ) {
        (self.dependencies, self.spools) = (dependencies, spools)
        dependencies.keyMemory.withLock { [table] in ($0.policy, $0.table) = (sharing, table) }
        if settings.cluster.retainBytes > 0 {
            dependencies.registry.visibility?.retained.withLock { [table] in $0 = table }
        }
        let loader = ManifestLoader(dependencies: dependencies, exchange: sources.exchange)
        let copies: LayerCopies? = dependencies.cluster.map {
            LayerCopies(keys: LayerKeys(dependencies, $0, policy: sharing))
        }
        var indexes = LazyIndexLoader(
            node: dependencies, sources: sources, loader: loader, layers: layers, copies: copies,
            readDeadline: readDeadline,
            engine: puller.engine)
        let peers = ImagePeers(dependencies: dependencies, policy: sharing, copies: copies, exchange: sources.exchange)
        recorder = ImageRecorder(dependencies)
        let access = ImageAccess(dependencies, table, Prover(dependencies.registry, puller)) { layers, manifest in
            guard let keys: LayerKeys = copies?.keys else { return [] }
            var granted: Set<LayerPair> = []
            for (pair, key) in await keys.keys(of: layers, in: manifest)
            where layers.contains(where: { $0.pair == pair }) {
                if await keys.held(pair).contains(key) { granted.insert(pair) }
            }
            return granted
        }
        pulls = PullSources(
            dependencies, table, recorder, access.prover, forContainers: settings.snapshotter.enabled,
            keepsCredentials: settings.mirror.enabled && settings.credentials.fromPulls != .off)
        resolver = ImageResolver(dependencies: dependencies, table: table, recorder: recorder, loader: loader)
        queries = ImageQueries(dependencies: dependencies, table: table, recorder: recorder, resolver: resolver)
        hydrator = Hydrator(dependencies.fetchQueue, table, settings.hydrate)
        let traces = TraceFinder(
            dependencies: dependencies, exchange: sources.exchange, lookups: sources.lookups)
        let learner: TraceLearner = TraceLearner(
            dependencies, table, sources.exchange, policy: sharing, isEnabled: settings.trace.isLearning)
        replayer = TraceReplayer(dependencies, traces, learner, isEnabled: settings.trace.replay)
        evictor = Evictor(
            dependencies: dependencies, table: table, locks: locks, preheat: preheat, recorder: recorder,
            hydrator: hydrator,
            replayer: replayer, layers: layers, kept: KeptImages(dependencies, table, locks, preheat))
        space = SpaceManager(dependencies, evictor, hydrator, spools, settings, shrinkMirror)
        starts = StartWaits(dependencies, table, resolver, hydrator, replayer) { [space] in space.tooLarge[$0] == nil }
        indexes.makeRoom = { [space] in await space.makeRoom() }
        indexes.unproven = { await access.stored.unproven(in: $0) }
        indexes.requireData = { try await access.stored.requireData(of: $0, at: $1.request.reference, for: $1) }
        let earlier = EarlierBuilds(dependencies: dependencies, table: table, work: puller.work)
        dependencies.cluster?.deltas.planner.withLock { $0 = { await earlier.plan(for: $0, $1) } }
        let images: ImagePuller = ImagePuller(
            dependencies: dependencies, loader: loader, indexes: indexes, puller: puller, space: space, peers: peers,
            spools: spools, offers: offers, table: table, earlier: earlier,
            access: access.stored)
        (stalls, downloads) = (puller.stalls, DownloadBoard(puller.stalls, registry: dependencies.registry))
        let files: FilePuller = FilePuller(
            puller, ledger: FileLedger(content: dependencies.content, disk: dependencies.disk),
            scratchDirectory: settings.stateDirectory + "/agent", extraPieces: AgentSettings.Fetch.maxRequests / 2)
        auditor = IndexAuditor(dependencies, files)
        let models: ModelPuller = ModelPuller(
            dependencies: dependencies, table: table, recorder: recorder, images: images, files: files,
            prover: access.prover)
        let kinds = ImageKinds(dependencies: dependencies, puller: images, models: models, access: images.access)
        opener = ImageOpener(
            dependencies: dependencies, table: table, locks: locks, kinds: kinds,
            resolver: resolver, recorder: recorder, peers: peers, space: space, evictor: evictor, hydrator: hydrator,
            replayer: replayer, pulls: pulls, access: access)
        deliveries = FileDeliveries(opener, downloads, files, work: puller.work)
        containers = PullCoordinator(images, opener, settings.snapshotter)
        sync = GateSync(opener, evictor)
        recovery = KeyRecovery(opener)
        stranded = StrandedImages(dependencies, table, space)
        retention = dependencies.cluster.map { [opener] in RetentionService(opener, $0, settings) }
    }

    /// Reads what this node holds for the cluster. Call it before anything is evicted or served.
    @ImageActor
    package func restoreShare(_ settings: AgentSettings) async {
        if let retention { return await retention.restore() }
        guard settings.cluster.retainBytes > 0 else { return }
        // An agent without peers, such as the standby agent, keeps the share for the next one.
        let ledger: RetentionLedger = await dependencies.disk.run { .read(RetentionLedger.path(in: settings)) }
        evictor.kept.shares = Set(ledger.images.map(\.manifest))
    }

    /// Begins to measure the sources of an image that was just opened for containers.
    package func beginStartWait(for manifest: ResolvedManifest) async { await starts.begin(manifest) }

    /// Whether the image's pull may return.
    package func startVerdict(on image: Digest) async throws -> StartWait.Verdict {
        try await sync.waitUntilSynced()
        return try await starts.verdict(on: image)
    }

    /// Applies the settings that an operator may change while chunkd runs.
    @ImageActor
    package func take(_ settings: AgentSettings) {
        hydrator.settings = settings.hydrate
        replayer.isEnabled = settings.trace.replay
        replayer.learner.setEnabled(settings.trace.isLearning)
        space.quota = settings.quota
        space.downloads.setMinFree(percent: settings.quota.minFreePercent)
        containers.settings = settings.snapshotter
    }

    /// Runs every few seconds. Reads counters, notes uses, keeps the quota, and tries images again that could not be
    /// served.
    @ImageActor
    package func maintain() async {
        spools.maintain()
        if dependencies.gate.isAbsent { await space.keepFree() }
        guard sync.isSynced else { return }
        await recorder.noteUses(of: table.images(using: await dependencies.fetchQueue.snapshot().used))
        if let counters = await toleratingAbsence(
            "cannot read chunkgate's counters", { try await dependencies.gate.counters() })
        {
            dependencies.metrics.mirror(counters)
            await space.maintainReservations()
            await space.keepQuota(resident: (counters[.residentBytes] ?? 0) + (counters[.reservedBytes] ?? 0))
            await space.keepFree()
        }
        await evictor.kept.sendToGate()
        await sweeper.sweepIfDue(evictor)
        await pulls.maintain()
        recovery.maintain(retention?.holder)
        await stranded.report()
        await sync.retryRefused()
    }
}
