import AgentTelemetry
import ChartPrograms
import ChunkCore
import Cluster
import ControlAPI
import FetchScheduling
import Fetching
import ImageState
import Images
import LinuxSystem
import Mirror
import OCISpec
import Settings
import Telemetry

/// Routes each call of the control socket to the type that performs it. Thread-safe.
package final class AgentService: ControlService {
    let puller: PullHandler
    let bandwidth: BandwidthLimits
    let status: NodeStatus
    let clusterStatus: ClusterStatus
    let cluster: ClusterNode?
    let bypassedPulls: BypassedPulls
    private let mounter: Mounter
    private let renewal: VolumeRenewal
    private let administration: ImageAdministration
    private let prefetcher: Prefetcher
    private let retainer: Retainer
    private let verifier: Verifier
    private let drainer: Drainer
    private let traces: TraceRecorder
    private let diagnostics: ReadDiagnostics
    private let maps: ResidencyMaps
    private let examiner: Doctor
    private let services: ClusterServices
    private let spans: SpanRecorder
    private let node: ImageDependencies
    private let sync: GateSync
    private let pulls: PullSources
    private let refusals: RefusedLayers
    private let imageService: ImageService
    private let tagChecks: [DoctorCheck]

    init(
        images: ImageService, settings: AgentSettings, stores: [String], mirror: MirrorEndpoint?, scrubber: Scrubber?,
        spans: SpanRecorder, services: ClusterServices
    ) {
        (self.services, sync, pulls) = (services, images.sync, images.pulls)
        (node, cluster, self.spans) = (images.dependencies, images.dependencies.cluster, spans)
        let (gate, fetchQueue, events): (GateClient, FetchEventQueue, EventLog) = (
            node.gate, node.fetchQueue, node.metrics.events
        )
        let mirrored: [String] = settings.mirror.enabled ? settings.mirror.registries : []
        bypassedPulls = BypassedPulls(
            lastRequest: { [weak mirror] in mirror?.lastRequest },
            isSetUp: { mirrored.contains(MirrorRequest.everyRegistry) && PodEnvironment().installation?.state == .done }
        )
        BypassedPulls.declareMetric(in: node.metrics.registry, of: bypassedPulls)
        puller = PullHandler(
            images: images, registry: node.registry, manifests: mirror?.manifests ?? ManifestNotes(),
            metrics: node.metrics, logger: node.logger)
        tagChecks = MirrorReach.tagChecks(settings)
        imageService = images
        refusals = RefusedLayers(images.opener)
        bandwidth = BandwidthLimits(settings, fetchQueue: fetchQueue, cluster: cluster, logger: node.logger)
        status = NodeStatus(images: images, mirror: mirror, scrubber: scrubber, stateDirectory: settings.stateDirectory)
        clusterStatus = ClusterStatus(status, images: images, stateDirectory: settings.stateDirectory)
        maps = ResidencyMaps(images: images, soleMirror: status.soleMirror)
        mounter = Mounter(images: images, metrics: node.metrics, logger: node.logger)
        renewal = VolumeRenewal(images: images, settings: settings)
        administration = ImageAdministration(images: images, metrics: node.metrics, logger: node.logger)
        prefetcher = Prefetcher(
            images: images, fetchQueue: fetchQueue, registry: node.registry, events: events,
            stateDirectory: settings.stateDirectory)
        retainer = Retainer(prefetcher, settings)
        verifier = Verifier(images: images, gate: gate, fetchQueue: fetchQueue, logger: node.logger)
        drainer = Drainer(
            images: images, gate: gate, fetchQueue: fetchQueue, cluster: cluster, events: events, logger: node.logger)
        traces = TraceRecorder(images: images, fetchQueue: fetchQueue, events: events)
        diagnostics = ReadDiagnostics(
            images: images, gate: gate, fetchQueue: fetchQueue, cluster: cluster, disk: node.disk, stores: stores)
        examiner = Doctor(
            gate: gate, fetchQueue: fetchQueue, catalogue: node.catalogue, disk: node.disk, cluster: cluster,
            stranded: images.stranded, snapshots: node.metrics.snapshots,
            registries: RegistryDoctor(
                registry: node.registry, catalogue: node.catalogue, mirrored: mirrored,
                needsLogins: !gate.isAbsent || settings.mirror.usesNodeCredentials),
            stateDirectory: settings.stateDirectory, gateSocket: settings.gateSocket,
            isHolder: settings.cluster.retainBytes > 0, retention: images.retention)
    }

    /// Runs a call. Turns every error into a `ControlError`.
    private func answering<Value>(_ body: () async throws -> Value) async throws -> Value {
        do { return try await body() } catch { throw ControlError.from(error) }
    }

    // MARK: - For chunksnap

    package func pullForContainers(_ request: ContainerPullRequest, progress: @escaping ControlCall.Progress)
        async throws -> ContainerPullReply
    {
        ContainerPullReply(outcome: try await answering { try await puller.pull(request, progress: progress) })
    }
    package func snapshotterCounters(_ request: SnapshotterCountersRequest) async throws -> SnapshotterCountersReply {
        node.metrics.snapshots.mirror(request)
        for image in request.unpackedImages ?? [] { puller.noteUnpacked(image) }
        return SnapshotterCountersReply()
    }
    package func noteErrors(_ request: ToleratedErrorsRequest) async throws -> SnapshotterCountersReply {
        node.metrics.snapshots.mirror(request)
        return SnapshotterCountersReply()
    }
    package func checkStart(_ request: StartWaitRequest) async throws -> StartWaitReply {
        let verdict = try await answering { try await imageService.startVerdict(on: request.manifestDigest) }
        guard verdict == .proceed else {
            return StartWaitReply(mustWait: verdict == .wait, hasFailed: verdict == .fail)
        }
        var last = await pulls.judgeStart(of: request.manifestDigest)
        if last == .proceed { last = await refusals.verdict(on: request.manifestDigest) }
        return StartWaitReply(mustWait: last == .wait, hasFailed: last == .fail)
    }
    package func checkRefusal(_ request: RefusalRequest) async throws -> RefusalReply {
        let layers = await refusals.all()
        guard let manifest = Digest(request.manifest ?? "") else {
            return RefusalReply(layers: layers, isRefused: false)
        }
        let diffIDs = request.diffIDs?.compactMap { Digest($0) } ?? []
        return RefusalReply(
            layers: layers, isRefused: await refusals.image(manifest, diffIDs: diffIDs, hasAnyOf: Set(layers)))
    }
    package func checkReuse(_ request: ReusedLayerRequest) async throws -> ReusedLayerReply {
        guard let chain = Digest(request.chain) else {
            throw ControlError(.invalidRequest, "the chain is not a digest")
        }
        var reply = ReusedLayerReply(keepsCredentials: pulls.keepsCredentials, mayHaveMissedPull: false)
        let manifest: Digest? = request.manifest.flatMap { Digest($0) }
        let repositories: [String] = request.repositories ?? []
        var unseen: ReusingPull?
        // The image that the snapshot came with. Nil if the pull's repository cannot become a source before it ends.
        var origin: Digest? = Digest(request.source ?? "")
        if let origin, let manifest, let own = try? Reference(repositories.first ?? "") {
            // This is from Docker's plugin. Docker never gives the mirror its credentials.
            unseen = ReusingPull(chain: chain, origin: origin, image: own.byDigest(manifest))
        } else {
            reply.mayHaveMissedPull = await pulls.mayHaveMissedPull(of: chain, beganAt: request.beganAt)
            guard !reply.mayHaveMissedPull, let source = try? Reference(request.source ?? "") else { return reply }
            origin = manifest != nil || pulls.keepsCredentials ? source.digest : nil
            if let manifest {
                let pull = ReusingPull(chain: chain, source: source, manifest: manifest, repositories: repositories)
                unseen = await pulls.unseenPart(of: pull, beganAt: request.beganAt)
            }
        }
        var verdict = ReusingPull.Verdict.proceed
        if let unseen {
            try await answering(sync.waitUntilSynced)
            verdict = await pulls.judge(unseen)
        }
        if verdict == .proceed, let origin { verdict = await refusals.verdict(onChain: chain, of: origin) }
        (reply.mustWait, reply.cannotComplete) = (verdict == .wait, verdict == .fail)
        return reply
    }
    package func notePulled(_ request: PulledImageRequest) async throws -> PulledImageReply {
        guard let image = try? Reference(request.reference), image.digest != nil else {
            throw ControlError(.invalidRequest, "the reference is not HOST/NAME@DIGEST")
        }
        try await answering(sync.waitUntilSynced)
        return PulledImageReply(isSource: await pulls.note(image, with: Set(request.layers.compactMap { Digest($0) })))
    }

    // MARK: - Operations

    package func mount(_ request: MountRequest, progress: @escaping ControlCall.Progress = { _ in }) async throws
        -> MountReply
    {
        try await mounter.mount(request, progress: progress)
    }
    package func mountVolume(_ request: VolumeRequest, progress: @escaping ControlCall.Progress) async throws
        -> MountReply
    {
        try await mounter.mountVolume(request, progress: progress)
    }
    package func renewVolume(_ request: VolumeRequest) async throws -> VolumeRenewalReply {
        try await renewal.renew(request)
    }
    package func umount(_ request: UmountRequest) async throws -> UmountReply {
        try await administration.umount(request)
    }
    package func pin(_ request: PinRequest) async throws -> PinReply {
        try await answering { try await administration.pin(request) }
    }
    package func removeImage(_ request: RemoveImageRequest) async throws -> RemoveImageReply {
        try await answering { try await administration.removeImage(request) }
    }
    package func collectGarbage(_ request: GarbageRequest) async throws -> GarbageReply {
        try await answering { try await administration.collectGarbage(request) }
    }
    package func prefetch(_ request: PrefetchRequest, progress: @escaping ControlCall.Progress) async throws
        -> PrefetchReply
    {
        try await answering { try await prefetcher.prefetch(request, progress: progress) }
    }
    package func retain(_ request: RetainRequest, progress: @escaping ControlCall.Progress) async throws -> RetainReply
    {
        try await answering { try await retainer.retain(request, progress: progress) }
    }
    package func verify(_ request: VerifyRequest, progress: @escaping ControlCall.Progress) async throws -> VerifyReply
    {
        try await answering { try await verifier.verify(request, progress: progress) }
    }
    package func drain(_ request: DrainRequest, progress: @escaping ControlCall.Progress) async throws -> DrainReply {
        try await answering { try await drainer.drain(request, progress: progress) }
    }
    package func recordTrace(_ request: TraceRequest, progress: @escaping ControlCall.Progress) async throws
        -> TraceReply
    {
        try await answering { try await traces.record(request, progress: progress) }
    }
    package func endTrace(_ request: TraceRequest) async throws -> TraceEndReply { traces.end(request) }
    package func limits(_ request: LimitsRequest) async throws -> LimitsReply { try bandwidth.apply(request) }

    // MARK: - Queries

    package func images() async throws -> ImagesReply { try await answering(status.list) }
    package func stat() async throws -> StatReply { await status.stat() }
    package func survey(_ request: ClusterRequest) async throws -> ClusterReply {
        async let missing: [String: String] = services.missingAgents()
        var reply: ClusterReply = try await answering { try await clusterStatus.survey(request) }
        reply.registryOutages = node.metrics.reportedOutages
        return reply.adding(missingAgents: await missing)
    }
    package func residency() async throws -> ResidencyReply {
        var reply: ResidencyReply = try await answering(maps.all)
        reply.downloads = status.images.downloads.all
        reply.recentPulls = node.metrics.pulls.all
        return reply
    }
    package func doctor() async throws -> DoctorReply {
        async let remote = services.checks() + RetentionSpaceCheck.checks(of: status.images)
        async let hub: [DoctorCheck] =
            HubDoctor(images: status.images).checks() + BucketDoctor(images: status.images).checks()
        // chunkctl shows the checks of a mirror-only node's relay.
        let installer: [DoctorCheck] = node.gate.isAbsent ? [] : status.pod.installation.map { [$0.check] } ?? []
        let reach: [DoctorCheck] = node.gate.isAbsent ? MirrorReach.checks(of: node.metrics.hosts) + tagChecks : []
        let bypass: [DoctorCheck] = bypassedPulls.check.map { [$0] } ?? []
        let pools: [DoctorCheck] =
            status.pod.unusedHolderLabel.map { [ClusterDoctor.mirrorOnlyHolder(label: $0)] } ?? []
        let own: [DoctorCheck] = await examiner.examine().checks
        return DoctorReply(checks: await installer + bypass + own + pools + remote + hub + reach)
    }
    package func peers() async throws -> PeersReply { cluster?.peers() ?? PeersReply(enabled: false) }
    package func faults() async throws -> FaultsReply { try await answering(diagnostics.faults) }
    package func explain(_ request: ExplainRequest) async throws -> ExplainReply {
        try await answering { try await diagnostics.explain(request) }
    }
    package func events(_ request: EventsRequest) async throws -> EventsReply {
        node.metrics.events.events(after: request.after ?? 0)
    }
    package func spans(_ request: SpansRequest) async throws -> SpansReply {
        SpansReply(request, from: spans, node: cluster?.own.text ?? HostSystem.nodeName)
    }
    package func version() async throws -> VersionReply {
        VersionReply(
            version: chunkdVersion, commit: chunkdCommit, gateProtocol: Int(GateProtocol.version),
            gateConnected: node.gate.current != nil)
    }
}

extension Monotonic {
    var secondsElapsed: Double { Double(Monotonic.now.nanoseconds - nanoseconds) * 1e-9 }
}

/// Totals of an image's blobs.
extension GateProtocol.ImageInfo {
    var rawSize: UInt64 { blobs.reduce(0) { $0 + $1.rawSize } }
    var chunkCount: UInt64 { blobs.reduce(0) { $0 + UInt64($1.chunkCount) } }
    var residentCount: UInt64 { blobs.reduce(0) { $0 + UInt64($1.residentCount) } }
}
