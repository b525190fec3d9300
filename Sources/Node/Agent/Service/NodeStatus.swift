import AgentTelemetry
import ChartPrograms
import ChunkCore
import Cluster
import ControlAPI
import Eviction
import Fetching
import ImageState
import Images
import LinuxSystem
import Mirror
import Settings
import Synchronization
import Telemetry

/// Collects the image list and the counters of `chunkctl stat`. Thread-safe.
final class NodeStatus: Sendable {
    private static let unresponsive: HealthProblem = HealthProblem(
        code: "unresponsive", message: "chunkgate or the disk is not responding")
    /// A failed read counts as a problem for this long.
    private static let failedReadSeconds: Double = 300

    /// Whether chunkgate lost its group while images were mounted.
    let integrityGap: Mutex<Bool> = Mutex(false)
    let images: ImageService
    let pod = PodEnvironment()
    let saving: SavingLedger
    private let sizes = RegistrySizes()
    private let gate: GateClient
    private let fetchQueue: FetchEventQueue
    private let metrics: AgentMetrics
    private let cluster: ClusterNode?
    /// Nil unless OCI images are mirrored.
    private let mirror: MirrorEndpoint?
    /// Nil when scrubbing is off.
    private let scrubber: Scrubber?
    private let started: Monotonic = .now

    /// Blocks on file I/O.
    init(images: ImageService, mirror: MirrorEndpoint?, scrubber: Scrubber?, stateDirectory: String) {
        (self.images, self.mirror, self.scrubber) = (images, mirror, scrubber)
        let node: ImageDependencies = images.dependencies
        (gate, fetchQueue, metrics, cluster) = (node.gate, node.fetchQueue, node.metrics, node.cluster)
        saving = SavingLedger(path: stateDirectory + "/agent/saving.json", metrics: node.metrics)
    }

    /// Nil unless the node is mirror-only. Its images are then the mirror's.
    var soleMirror: MirrorEndpoint? { gate.isAbsent ? mirror : nil }

    /// The mirror has whole layers, as the registry stores them.
    private var mirroredImages: [ImageSummary] {
        (soleMirror?.images ?? []).map { image in
            var image = image
            image.registryBytes = image.rawBytes
            return image
        }
    }

    func list() async throws -> ImagesReply {
        if !gate.isAbsent { try await images.sync.waitUntilSynced() }
        let preheat: PreheatReport = images.preheat.report
        var reply = ImagesReply(images: try await summaries(), preheat: preheat == PreheatReport() ? nil : preheat)
        reply.downloads = images.downloads.all
        return reply
    }

    /// Summaries of the gate's images. Soon after a connection the catalogue may not know all of them yet.
    private func summaries() async throws -> [ImageSummary] {
        if soleMirror != nil { return mirroredImages }
        let list = try await gate.list()
        let snapshot = await fetchQueue.snapshot()
        var found: [ImageSummary] = await images.queries.summaries(
            list, quarantined: Set(snapshot.quarantined.map(\.blob)))
        let retained: Set<Digest> = await images.table.retained
        let onDemand = await images.space.mountedOnDemand()
        let names: [Digest: [String]] = await images.retention?.names() ?? [:]
        let sizes = await self.sizes.sizes(of: found.map(\.manifestDigest), images.dependencies)
        for (number, image) in found.enumerated() {
            found[number].registryBytes = sizes[image.manifestDigest]
            found[number].onDemand = onDemand.contains(image.manifestDigest) ? true : nil
            let offered: [String] = names[image.manifestDigest, default: []].filter { !image.references.contains($0) }
            found[number].offeredReferences = offered.isEmpty ? nil : offered
            found[number].retained = retained.contains(image.manifestDigest) && !image.mounted ? true : nil
        }
        return found
    }

    /// What to report when `stat` does not return in time. It waits for nothing.
    func fallback(preheat: PreheatReport) -> StatReply { summarized(counted(), preheat, adding: [Self.unresponsive]) }

    var downloads: TrafficStat { traffic(counted()) }

    private func counted() -> StatReply {
        var reply = StatReply()
        reply.uptimeSeconds = started.secondsElapsed
        reply.gateConnected = gate.current != nil
        reply.mirrorOnly = gate.isAbsent ? true : nil
        reply.sources = metrics.sources
        let outside = reply.sources.filter { $0.source != "local" }
        reply.bytesFetched = outside.reduce(0) { $0 + $1.bytes }
        let all = outside.reduce(0) { $0 + $1.chunks }
        let offloaded = outside.filter { !$0.source.hasPrefix("registry") }.reduce(0) { $0 + $1.chunks }
        reply.offloadRatio = all == 0 ? nil : Double(offloaded) / Double(all)
        reply.errors = metrics.errors
        reply.mirror = mirror?.stat
        reply.saving = saving.total
        return reply
    }

    func stat() async -> StatReply { await stat(preheat: images.preheat.report) }

    /// - Parameter preheat: the source of preheating's problems, so that they agree with the entries shown beside them.
    func stat(preheat: PreheatReport) async -> StatReply {
        var reply: StatReply = counted()
        (reply.indexBlobs, reply.indexBytes) = cluster?.indexSize ?? (0, 0)
        reply.agentMemoryBytes = metrics.residentBytes
        reply.quotaBytes = await images.space.quota.highWaterBytes
        reply.scrub = await scrubber?.stat
        let snapshot = await fetchQueue.snapshot()
        reply.integrity.mismatches = metrics.mismatches.value
        reply.integrity.integrityGap = integrityGap.withLock { $0 }
        reply.integrity.quarantined = snapshot.quarantined.map { key in
            QuarantineStat(kind: "image", name: key.blob.description, reason: "corrupt data from its registry")
        }
        reply.reads.missP50Seconds = metrics.missSeconds.quantile(0.5)
        reply.reads.missP99Seconds = metrics.missSeconds.quantile(0.99)
        // Without a gate, the reply still has the values above.
        guard reply.gateConnected else {
            reply = summarized(reply, preheat)
            // Added last, since a layer that the mirror lacks is no saving.
            reply.images = mirroredImages
            return reply
        }
        guard let counters = try? await gate.counters() else {
            return summarized(reply, preheat, adding: [Self.unresponsive])
        }
        metrics.mirror(counters)
        fill(&reply, counters)
        reply.images = (try? await summaries()) ?? []
        reply.graduatedBlobs = UInt64(reply.images.flatMap(\.blobs).count(where: \.fullyCached))
        // The shares of other holders are no saving.
        var used: StatReply = reply
        used.images.removeAll { $0.retained == true }
        reply = summarized(reply, preheat)
        reply.traffic = traffic(used)
        return reply
    }

    private func summarized(_ stat: StatReply, _ preheat: PreheatReport, adding more: [HealthProblem] = []) -> StatReply
    {
        var reply: StatReply = stat
        reply.traffic = traffic(stat)
        reply.downloads = images.downloads.all
        (reply.recentPulls, reply.registryOutages) = (metrics.pulls.all, metrics.reportedOutages)
        reply.problems = stat.derivedProblems + more + problems(preheat)
        return reply
    }

    private func traffic(_ stat: StatReply) -> TrafficStat {
        var traffic: TrafficStat = stat.derivedTraffic
        traffic.registryBytes += metrics.imageParts["registry"].value
        traffic.peerBytes += metrics.imageParts["peer"].value
        return traffic
    }

    /// The problems that the counters of `stat` do not show.
    private func problems(_ preheat: PreheatReport) -> [HealthProblem] {
        var found: [HealthProblem] = []
        func add(_ code: String, _ message: String) { found.append(HealthProblem(code: code, message: message)) }
        if let problem = pod.installation?.problem { found.append(problem) }
        let since: Double = WallClock.seconds - Self.failedReadSeconds
        if metrics.events.events(after: 0).events.contains(where: { $0.kind == .readFailed && $0.unixSeconds > since })
        {
            add("reads_failed", "reads failed in the last five minutes: see chunkctl events")
        }
        if metrics.diskLow.value > 0 { add("disk_low", "disk space is low, and no image can be evicted") }
        if let image = images.stranded.firstReported.withLock({ $0 }) {
            add("image_stranded", "\(image.summary); see chunkctl doctor")
        }
        if metrics.snapshots.ledgerDamage?.isComplete == false {
            add("snapshots_damaged", "the snapshot database is damaged and containers may fail: see chunkctl doctor")
        }
        for problem in cluster?.problems() ?? [] { add(problem.reason, "\(problem.found): see chunkctl doctor") }
        if let error = preheat.error { add("preheat_list_invalid", error) }
        if let entry = preheat.images.first(where: { $0.state == .failed }) {
            add("preheat_failed", "cannot preheat \(entry.reference): see chunkctl images")
        }
        return found
    }

    private func fill(_ reply: inout StatReply, _ counters: [GateProtocol.Counter: UInt64]) {
        func value(_ counter: GateProtocol.Counter) -> UInt64 { counters[counter] ?? 0 }
        reply.gateRestarts = value(.restarts)
        reply.cacheBytes = value(.residentBytes)
        reply.reads.engine = Doctor.engine(counters)
        let defect = KernelDefect(rawValue: value(.kernelDefect))
        (reply.reads.kernelDefect, reply.reads.kernelFix) = (defect?.code, defect?.fixedIn)
        reply.reads.bytesRead = value(.bytesAsked)
        reply.reads.events = value(.events)
        reply.reads.hits = value(.hits)
        reply.reads.misses = value(.misses)
        reply.reads.denied = value(.denied)
        reply.reads.blockedReaders = value(.blockedReaders)
        reply.reads.oldestBlockedSeconds = Double(value(.oldestBlockedMilliseconds)) / 1000
        reply.integrity.selfEvents = value(.selfEvents)
        reply.integrity.integrityGaps = value(.integrityGaps)
        // Without the gate's counters, the value from the start of its connection stays.
        if let tainted = counters[.taintedImages] { reply.integrity.integrityGap = tainted > 0 }
        reply.integrity.mismatches = max(reply.integrity.mismatches, value(.fillMismatches))
        reply.integrity.verifyFailures = value(.verifyFailures)
    }
}

extension AgentMetrics {
    /// The registries that are down, without that of `helm test`, which ends with the test. Nil if there are none.
    var reportedOutages: [RegistryOutage]? {
        let outages = (registryOutages ?? []).filter { $0.host != TestImage.registry }
        return outages.isEmpty ? nil : outages
    }
}
