import AgentTelemetry
import ChunkModel
import Cluster
import ControlAPI
import Fetching
import Images
import LinuxSystem
import Logging
import Mirror
import Settings
import Synchronization
import Telemetry

/// Answers the clients of chunkd's control socket. Thread-safe.
package final class AgentService: ControlService {
    let images: ImageService
    let gate: GateClient
    let pipeline: FetchPipeline
    /// The names of stores, in the order in which they are asked.
    let stores: [String]
    let metrics: AgentMetrics
    let logger: Logger
    let doctorParts: DoctorParts
    /// Nil unless ordinary images are mirrored.
    private let mirror: MirrorEndpoint?
    /// Nil when scrubbing is off.
    private let scrubber: Scrubber?
    let spans: SpanRecorder
    private let started = Monotonic.now
    /// Whether chunkgate lost its group while images were mounted.
    let integrityGap = Mutex(false)
    /// The limits in force.
    let limits = Mutex(LimitsReply())
    let cluster: ClusterNode?
    /// The images that are known to be chunkd's or ordinary, from the mirror or from earlier requests.
    let manifests: ManifestNotes
    private let puller: ContainerPuller
    private let legacyPulls: LegacyPullAdapter
    /// Access traces being recorded, by image.
    let recordings = Mutex<[Digest: Recording]>([:])

    init(
        images: ImageService, gate: GateClient, pipeline: FetchPipeline, stores: [String], metrics: AgentMetrics,
        logger: Logger, doctorParts: DoctorParts, mirror: MirrorEndpoint?, scrubber: Scrubber?, spans: SpanRecorder,
        cluster: ClusterNode?
    ) {
        manifests = mirror?.manifests ?? ManifestNotes()
        puller = ContainerPuller(
            images: images, registry: doctorParts.registry, manifests: manifests,
            mirrored: doctorParts.mirrored, metrics: metrics, logger: logger)
        legacyPulls = LegacyPullAdapter(puller)
        self.cluster = cluster
        self.images = images
        self.gate = gate
        self.pipeline = pipeline
        self.stores = stores
        self.metrics = metrics
        self.logger = logger
        self.doctorParts = doctorParts
        self.mirror = mirror
        self.scrubber = scrubber
        self.spans = spans
    }

    /// Runs a call. Turns every error into a `ControlError`.
    func answering<Value>(_ body: () async throws -> Value) async throws -> Value {
        do { return try await body() } catch { throw ControlError.from(error) }
    }

    static func seconds(since start: Monotonic) -> Double {
        Double(Monotonic.now.nanoseconds - start.nanoseconds) * 1e-9
    }

    // MARK: - Mounts

    package func mount(_ request: MountRequest) async throws -> MountReply {
        let start = Monotonic.now
        do {
            let reply = try await answering { try await mount(request, start) }
            metrics.mountSeconds.observe(reply.seconds)
            metrics.events.note(.mounted, reply.reference, "\(reply.manifestDigest)")
            logger.info(
                "mounted",
                metadata: [
                    "reference": "\(reply.reference)", "manifest": "\(reply.manifestDigest)",
                    "seconds": "\(reply.seconds)",
                ])
            return reply
        } catch {
            let code = (error as? ControlError)?.code ?? .internal
            metrics.mountErrors[code.rawValue].increment()
            metrics.events.note(.mountFailed, request.reference, "\(error)")
            logger.error("mount failed", metadata: ["reference": "\(request.reference)", "error": "\(error)"])
            throw error
        }
    }

    private func mount(_ request: MountRequest, _ start: Monotonic) async throws -> MountReply {
        try await images.sync.waitUntilSynced()
        let (manifest, name) = try await images.resolver.resolve(request.reference)
        if let pinned = request.pinnedDigest, pinned != manifest.digest {
            throw ControlError(
                .conflict, "\(request.reference) is \(manifest.digest), expected \(pinned)",
                hint: "the tag was moved; mount by digest to keep the earlier image")
        }
        let wasMounted = await images.table.isMounted(manifest.digest)
        let info = try await images.opener.open(manifest, name: name, mount: true)
        return MountReply(
            reference: request.reference, manifestDigest: manifest.digest, mountPath: info.path,
            bootstrapBytes: info.bootstrapSize, rawBytes: info.blobs.reduce(0) { $0 + $1.rawSize },
            blobs: info.blobs.count, chunks: info.blobs.reduce(0) { $0 + UInt64($1.chunkCount) },
            residentChunks: info.blobs.reduce(0) { $0 + UInt64($1.residentCount) }, alreadyMounted: wasMounted,
            seconds: Self.seconds(since: start))
    }

    package func umount(_ request: UmountRequest) async throws -> UmountReply {
        do {
            return try await answering {
                var reply = UmountReply(manifestDigest: request.manifestDigest, released: false)
                if request.dryRun == true { return reply }
                reply.released = try await images.evictor.close(request.manifestDigest)
                if reply.released { metrics.events.note(.unmounted, "\(request.manifestDigest)") }
                return reply
            }
        } catch let error as ControlError {
            metrics.umountErrors[error.code.rawValue].increment()
            logger.warning(
                "umount failed", metadata: ["manifest": "\(request.manifestDigest)", "error": "\(error)"])
            throw error
        }
    }

    package func pullForContainers(
        _ request: ContainerPullRequest, progress: @escaping @Sendable (ProgressReport) -> Void
    ) async throws -> ContainerPullReply {
        try await answering { try await puller.pull(request, progress: progress) }
    }

    package func containerImage(_ request: ContainerImageRequest) async throws -> ContainerImageReply {
        try await answering { try await legacyPulls.pull(request) }
    }

    package func snapshotterCounters(_ request: SnapshotterCountersRequest) async throws -> SnapshotterCountersReply {
        metrics.snapshots.mirror(request)
        return SnapshotterCountersReply()
    }

    // MARK: - Images

    package func images() async throws -> ImagesReply {
        try await answering {
            try await images.sync.waitUntilSynced()
            return ImagesReply(images: try await summaries())
        }
    }

    /// Summaries of the gate's images. Soon after a connection the catalogue may not know all of them yet.
    private func summaries() async throws -> [ImageSummary] {
        let list = try await gate.list()
        let snapshot = await pipeline.snapshot()
        return await images.queries.summaries(list, quarantined: Set(snapshot.quarantined.map(\.blob)))
    }

    // MARK: - Garbage

    package func pin(_ request: PinRequest) async throws -> PinReply {
        try await answering {
            try await images.sync.waitUntilSynced()
            let digest = try await images.resolver.storedDigest(request.reference)
            try await images.evictor.setPinned(digest, request.pinned)
            return PinReply(reference: request.reference, manifestDigest: digest, pinned: request.pinned)
        }
    }

    package func removeImage(_ request: RemoveImageRequest) async throws -> RemoveImageReply {
        try await answering {
            try await images.sync.waitUntilSynced()
            let digest = try await images.resolver.storedDigest(request.reference)
            let freed = try await images.evictor.removeOnRequest(digest, name: request.reference)
            return RemoveImageReply(reference: request.reference, manifestDigest: digest, freedBytes: freed)
        }
    }

    package func collectGarbage(_ request: GarbageRequest) async throws -> GarbageReply {
        try await answering {
            try await images.sync.waitUntilSynced()
            let layers = request.dryRun ? 0 : await images.evictor.removeSpareLayers()
            let removed = try await images.evictor.collect(.all, dryRun: request.dryRun)
            return GarbageReply(
                dryRun: request.dryRun, removed: removed, freedBytes: removed.reduce(layers) { $0 + $1.freedBytes })
        }
    }

    // MARK: - Stat and version

    package func stat() async throws -> StatReply {
        var reply = StatReply()
        reply.uptimeSeconds = Self.seconds(since: started)
        reply.gateConnected = gate.current != nil
        reply.sources = metrics.sources
        reply.bytesFetched = reply.sources.filter { $0.source != "local" }.reduce(0) { $0 + $1.bytes }
        let outside = reply.sources.filter { $0.source != "local" }
        let all = outside.reduce(0) { $0 + $1.chunks }
        let offloaded = outside.filter { !$0.source.hasPrefix("registry") }.reduce(0) { $0 + $1.chunks }
        reply.offloadRatio = all == 0 ? nil : Double(offloaded) / Double(all)
        (reply.indexBlobs, reply.indexBytes) = cluster?.indexSize ?? (0, 0)
        reply.errors = metrics.errors
        reply.agentMemoryBytes = metrics.residentBytes
        reply.quotaBytes = await images.space.quota.highWaterBytes
        reply.mirror = mirror?.stat
        reply.scrub = await scrubber?.stat
        let snapshot = await pipeline.snapshot()
        reply.integrity.mismatches = metrics.mismatches.value
        reply.integrity.integrityGap = integrityGap.withLock { $0 }
        reply.integrity.quarantined = snapshot.quarantined.map { key in
            QuarantineStat(kind: "image", name: key.blob.description, reason: "corrupt data from its registry")
        }
        reply.reads.missP50Seconds = metrics.missSeconds.quantile(0.5)
        reply.reads.missP99Seconds = metrics.missSeconds.quantile(0.99)
        // Without a gate, the reply still has the values above.
        guard reply.gateConnected, let counters = try? await gate.counters() else { return reply }
        metrics.mirror(counters)
        fill(&reply, counters)
        reply.images = (try? await summaries()) ?? []
        reply.graduatedBlobs = UInt64(reply.images.flatMap(\.blobs).count(where: \.graduated))
        return reply
    }

    private func fill(_ reply: inout StatReply, _ counters: [GateProtocol.Counter: UInt64]) {
        func value(_ counter: GateProtocol.Counter) -> UInt64 { counters[counter] ?? 0 }
        reply.gateRestarts = value(.restarts)
        reply.cacheBytes = value(.residentBytes)
        reply.reads.engine = Self.engine(counters)
        reply.reads.bytesRead = value(.bytesAsked)
        reply.reads.events = value(.events)
        reply.reads.hits = value(.hits)
        reply.reads.misses = value(.misses)
        reply.reads.denied = value(.denied)
        reply.reads.blockedReaders = value(.blockedReaders)
        reply.reads.oldestBlockedSeconds = Double(value(.oldestBlockedMilliseconds)) / 1000
        reply.integrity.selfEvents = value(.selfEvents)
        reply.integrity.integrityGaps = value(.integrityGaps)
        // An older chunkgate does not send the number of tainted images. Then the value from the start of its
        // connection stays.
        if let tainted = counters[.taintedImages] { reply.integrity.integrityGap = tainted > 0 }
        reply.integrity.mismatches = max(reply.integrity.mismatches, value(.fillMismatches))
        reply.integrity.verifyFailures = value(.verifyFailures)
    }

    package func version() async throws -> VersionReply {
        VersionReply(
            version: chunkdVersion, commit: chunkdCommit, gateProtocol: Int(GateProtocol.version),
            gateConnected: gate.current != nil)
    }
}
