import AgentTelemetry
import ChunkCore
import Cluster
import ControlAPI
import Fetching
import ImageState
import Images
import LinuxSystem
import Logging

/// Takes this node out of the cluster, after completing its mounted images and handing its data to the holders.
struct Drainer {
    let images: ImageService
    let gate: GateClient
    let fetchQueue: FetchEventQueue
    let cluster: ClusterNode?
    let events: EventLog
    let logger: Logger

    func drain(_ request: DrainRequest, progress: @escaping ControlCall.Progress) async throws -> DrainReply {
        let start = Monotonic.now
        if !gate.isAbsent { try await images.sync.waitUntilSynced() }
        // Holders copy from this node until it departs.
        if cluster?.retention.holders().isEmpty == true { cluster?.stopServing() }
        events.note(.draining, cluster?.own.text ?? "this node")
        logger.notice("draining", metadata: ["hydrate": "\(request.hydrate)"])
        let mounted = try await gate.list().filter(\.mounted)
        var outcome = BulkJob.Outcome()
        if request.hydrate, !gate.isAbsent {
            let keys = await images.table.keys(of: mounted.map(\.manifest))
            let blobs = mounted.flatMap(\.blobs)
            let (chunks, bytes) = blobs.reduce((UInt64(0), UInt64(0))) { sum, blob in
                let absent = UInt64(blob.chunkCount - min(blob.chunkCount, blob.residentCount))
                return (sum.0 + absent, sum.1 + blob.rawSize - min(blob.rawSize, blob.residentBytes))
            }
            outcome = await fetchQueue.prefetch(keys) { outcome in
                progress(
                    ProgressReport(
                        phase: "drain", doneChunks: min(chunks, outcome.filled), totalChunks: chunks,
                        doneBytes: min(bytes, outcome.rawBytes), totalBytes: bytes))
            }
            try Task.checkCancellation()
        }
        let unretained: Int? = try await images.retention?.drain {
            progress(ProgressReport("retain", done: $0, of: $1))
        }
        await cluster?.depart()
        var reply = DrainReply(
            images: UInt64(mounted.count), filledChunks: outcome.filled, missingChunks: outcome.failed,
            announced: cluster != nil, seconds: start.secondsElapsed)
        reply.unretainedImages = unretained.map { UInt64($0) }
        return reply
    }
}
