import AgentTelemetry
import ChunkModel
import Cluster
import ControlAPI
import Fetching
import Images
import LinuxSystem
import Logging

/// Control calls about the cluster.
extension AgentService {
    package func peers() async throws -> PeersReply { cluster?.peers() ?? PeersReply(enabled: false) }

    package func explain(_ request: ExplainRequest) async throws -> ExplainReply {
        try await answering {
            try await images.sync.waitUntilSynced()
            let (kind, targets) = try await images.queries.find(request.subject)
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
            return ExplainReply(subject: request.subject, kind: kind, blobs: blobs)
        }
    }

    package func drain(
        _ request: DrainRequest, progress: @escaping @Sendable (ProgressReport) -> Void
    ) async throws -> DrainReply {
        try await answering {
            let start = Monotonic.now
            try await images.sync.waitUntilSynced()
            cluster?.stopServing()
            metrics.events.note(.draining, cluster?.own.text ?? "this node")
            logger.notice("draining", metadata: ["hydrate": "\(request.hydrate)"])
            let mounted = try await gate.list().filter(\.mounted)
            var outcome = BulkJob.Outcome()
            if request.hydrate {
                let keys = await images.table.keys(of: mounted.map(\.manifest))
                let blobs = mounted.flatMap(\.blobs)
                let (chunks, bytes) = blobs.reduce((UInt64(0), UInt64(0))) { sum, blob in
                    let absent = UInt64(blob.chunkCount - min(blob.chunkCount, blob.residentCount))
                    return (sum.0 + absent, sum.1 + blob.rawSize - min(blob.rawSize, blob.residentBytes))
                }
                outcome = await pipeline.prefetch(keys) { outcome in
                    progress(
                        ProgressReport(
                            phase: "drain", doneChunks: min(chunks, outcome.filled), totalChunks: chunks,
                            doneBytes: min(bytes, outcome.rawBytes), totalBytes: bytes))
                }
                try Task.checkCancellation()
            }
            await cluster?.depart()
            return DrainReply(
                images: UInt64(mounted.count), filledChunks: outcome.filled, missingChunks: outcome.failed,
                announced: cluster != nil, seconds: Self.seconds(since: start))
        }
    }
}
