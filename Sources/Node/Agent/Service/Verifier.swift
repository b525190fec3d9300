import Catalogue
import ChunkCore
import ControlAPI
import Fetching
import ImageState
import Images
import LinuxSystem
import Logging

/// Has chunkgate hash the resident chunks of an image, and repairs the damaged ones on request.
struct Verifier {
    let images: ImageService
    let gate: GateClient
    let fetchQueue: FetchEventQueue
    let logger: Logger

    func verify(_ request: VerifyRequest, progress: @escaping ControlCall.Progress) async throws -> VerifyReply {
        let start = Monotonic.now
        try await images.sync.waitUntilSynced()
        let (manifest, info) = try await images.opener.reopen(try await images.resolver.stored(request.reference))
        var run = VerifyRun(
            total: info.chunkCount,
            totalBytes: info.rawSize, progress: progress)
        for (blob, key) in zip(info.blobs, manifest.keys) {
            try await verify(blob, key, repair: request.repair, &run)
        }
        return VerifyReply(
            reference: request.reference, manifestDigest: manifest.digest, checkedChunks: run.checked,
            absentChunks: run.absent, badChunks: UInt64(run.bad.count), repairedChunks: run.repaired, bad: run.bad,
            seconds: start.secondsElapsed)
    }

    /// The findings of a verification so far.
    private struct VerifyRun {
        let total: UInt64
        let totalBytes: UInt64
        let progress: @Sendable (ProgressReport) -> Void
        var checked: UInt64 = 0
        var absent: UInt64 = 0
        var doneBytes: UInt64 = 0
        var repaired: UInt64 = 0
        var bad: [BadChunk] = []

        func report(_ phase: String) {
            progress(
                ProgressReport(
                    phase: phase, doneChunks: checked + absent, totalChunks: total,
                    doneBytes: min(doneBytes, totalBytes), totalBytes: totalBytes))
        }
    }

    private func verify(
        _ blob: GateProtocol.BlobInfo, _ key: BlobKey, repair: Bool, _ run: inout VerifyRun
    ) async throws {
        let mean = blob.chunkCount == 0 ? 0 : blob.rawSize / UInt64(blob.chunkCount)
        var first = 0
        while first < Int(blob.chunkCount) {
            try Task.checkCancellation()
            let count = min(GateProtocol.maxVerifyChunks, Int(blob.chunkCount) - first)
            let result = try await gate.verify(blob.handle, first: first, count: count)
            guard result.checked + result.absent > 0 else {
                throw AgentError(.gateProtocol, "chunkgate verified no chunks starting at \(first)")
            }
            run.checked += UInt64(result.checked)
            run.absent += UInt64(result.absent)
            run.doneBytes += UInt64(result.checked + result.absent) * mean
            run.report("verify")
            if !result.bad.isEmpty {
                logger.error(
                    "chunks on disk are damaged", metadata: ["blob": "\(key.blob)", "chunks": "\(result.bad)"])
                let repaired = repair ? await fetchQueue.repair(key, result.bad) : []
                if repair { run.report("repair") }
                run.repaired += UInt64(repaired.count)
                run.bad += result.bad.map {
                    BadChunk(blob: key.blob, chunk: UInt64($0), repaired: repaired.contains($0))
                }
            }
            first += result.checked + result.absent
        }
    }
}
