import AgentTelemetry
import ChunkCore
import Cluster
import Concurrency
import ControlAPI
import FetchScheduling
import Fetching
import ImageState
import Images
import OCISpec

/// Tells which sources would serve a read, and what blocked readers are waiting for.
struct ReadDiagnostics {
    let images: ImageService
    let gate: GateClient
    let fetchQueue: FetchEventQueue
    let cluster: ClusterNode?
    let disk: WorkQueue
    /// The names of stores, in the order in which they are asked.
    let stores: [String]

    func explain(_ request: ExplainRequest) async throws -> ExplainReply {
        try await images.sync.waitUntilSynced()
        var found: Digest? = try? await images.resolver.storedDigest(request.subject)
        let name: String = (try? Reference(request.subject)).map(ImageResolver.canonical) ?? request.subject
        if found == nil, images.dependencies.reports.leftToContainerd(name) == nil {
            found = await images.manifest(aliased: request.subject)
            if found == nil { found = try await images.manifest(offeredAs: request.subject) }
        }
        let subject: String = found?.description ?? request.subject
        let image: ResolvedManifest? = try? await images.resolver.stored(subject)
        if image == nil, let pull = [subject, name].lazy.compactMap(images.dependencies.reports.leftToContainerd).first
        {
            var reply = ExplainReply(subject: request.subject, kind: "image", blobs: [], pull: pull)
            reply.recentPull = recentPull { $0.reference == name || "\($0.manifestDigest)" == subject }
            return reply
        }
        // If the catalogue has lost the image's repository, only the reference has it.
        let (kind, targets) = try await images.queries.find(image == nil ? request.subject : subject)
        let infos = try await gate.list()
        var blobs: [ExplainedBlob] = []
        for target in targets {
            let info = infos.lazy.flatMap(\.blobs).first { $0.digest == target.key.blob }
            var blob = ExplainedBlob(
                blob: target.key.blob, chunks: UInt64(info?.chunkCount ?? 0),
                residentChunks: UInt64(info?.residentCount ?? 0), sharing: "none",
                chunk: UInt64(target.chunk ?? 0))
            let registry = ExplainedSource(
                "registry/\(target.registry)",
                why: cluster == nil ? "this node has no peers" : "when peers fail or time out")
            let stores = stores.map { ExplainedSource($0, why: "tried before the registry") }
            cluster?.explain(target.key, chunk: target.chunk, others: stores + [registry], &blob)
            if blob.sources.isEmpty {
                let why = cluster == nil ? registry.why : "its images are not shared with peers"
                blob.sources = stores + [ExplainedSource(registry.source, why: why)]
            }
            blob.file = await images.queries.file(in: Int(clamping: blob.chunk), of: target.key)
            blobs.append(blob)
        }
        var reply = ExplainReply(subject: request.subject, kind: kind, blobs: blobs)
        // A holder's share was never pulled.
        if kind == "image", let image, await !images.table.retained.contains(image.digest) {
            reply.pull = images.dependencies.reports.layers(of: image)
            reply.recentPull = recentPull { $0.manifestDigest == image.digest }
            reply.strandedReason = await images.stranded.all().first { $0.manifest == image.digest }?.reason
            if let info = infos.first(where: { $0.manifest == image.digest }),
                await images.queries.hasOnlyLowerLayers(info)
            {
                reply.lowerLayersOnly = true
            }
        }
        return reply
    }

    private func recentPull(where matches: (RecentPull) -> Bool) -> RecentPull? {
        images.dependencies.metrics.pulls.all?.first { $0.method != .mirror && matches($0) }
    }

    func faults() async throws -> FaultsReply {
        let readers = try await gate.blocked()
        let waits = await fetchQueue.waits(for: Array(Set(readers.map(\.at))))
        let names = await images.queries.names(of: Set(waits.values.map(\.blob)))
        let pids = Set(readers.map(\.pid)).subtracting([0])
        let processes = await disk.run {
            Dictionary(uniqueKeysWithValues: pids.map { ($0, ProcessName(pid: $0)) })
        }
        return FaultsReply(
            blocked: readers.map { reader in
                let wait = waits[reader.at]
                var out = Self.blocked(reader, wait)
                out.image = wait.flatMap { names[$0.blob] }
                out.command = processes[reader.pid]?.command
                out.container = processes[reader.pid]?.container
                return out
            }, isTruncated: readers.count == GateProtocol.maxListedBlocked)
    }

    private static func blocked(_ reader: GateProtocol.BlockedReader, _ wait: ChunkWait?) -> BlockedReader {
        var out = BlockedReader(
            pid: reader.pid, blockedSeconds: Double(reader.milliseconds) / 1000, chunk: UInt64(reader.at.chunk),
            step: "describing")
        guard let wait else { return out }
        out.blob = wait.blob.blob
        out.chunkBytes = wait.chunkBytes.map(UInt64.init)
        guard let found = wait.whereabouts else {
            // The bytes have come, or the miss is on its way here. That takes only a moment.
            if wait.registry != nil { out.step = "writing" }
            return out
        }
        out.step = found.step.rawValue
        out.source = found.source.map(wait.name)
        out.sourceSeconds = wait.asking.map { $0 / .seconds(1) }
        out.secondSource = found.second.map(wait.name)
        out.attempts = UInt64(found.attempts)
        out.asked = found.asked.map(wait.name)
        return out
    }
}
