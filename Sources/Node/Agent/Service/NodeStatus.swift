import AgentTelemetry
import ChunkModel
import Cluster
import ControlAPI
import Fetching
import Images
import LinuxSystem
import Mirror
import Settings
import Synchronization
import Telemetry

/// Collects the image list and the counters of `chunkctl stat`. Thread-safe.
final class NodeStatus: Sendable {
    /// Whether chunkgate lost its group while images were mounted.
    let integrityGap: Mutex<Bool> = Mutex(false)
    private let images: ImageService
    private let gate: GateClient
    private let pipeline: FetchPipeline
    private let metrics: AgentMetrics
    private let cluster: ClusterNode?
    /// Nil unless ordinary images are mirrored.
    private let mirror: MirrorEndpoint?
    /// Nil when scrubbing is off.
    private let scrubber: Scrubber?
    private let started: Monotonic = .now

    init(images: ImageService, mirror: MirrorEndpoint?, scrubber: Scrubber?) {
        (self.images, self.mirror, self.scrubber) = (images, mirror, scrubber)
        let node: ImageDependencies = images.parts
        (gate, pipeline, metrics, cluster) = (node.gate, node.pipeline, node.metrics, node.cluster)
    }

    func list() async throws -> ImagesReply {
        try await images.sync.waitUntilSynced()
        return ImagesReply(images: try await summaries())
    }

    /// Summaries of the gate's images. Soon after a connection the catalogue may not know all of them yet.
    private func summaries() async throws -> [ImageSummary] {
        let list = try await gate.list()
        let snapshot = await pipeline.snapshot()
        return await images.queries.summaries(list, quarantined: Set(snapshot.quarantined.map(\.blob)))
    }

    func stat() async -> StatReply {
        var reply = StatReply()
        reply.uptimeSeconds = started.secondsElapsed
        reply.gateConnected = gate.current != nil
        reply.sources = metrics.sources
        let outside = reply.sources.filter { $0.source != "local" }
        reply.bytesFetched = outside.reduce(0) { $0 + $1.bytes }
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
        reply.reads.engine = Doctor.engine(counters)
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
}
