import AgentTelemetry
import Catalogue
import ChunkModel
import ControlAPI
import Fetching
import Images
import LinuxSystem
import Logging
import OCISpec
import RegistryClient
import Synchronization

/// The long operations: prefetch and verify.
extension AgentService {
    package func prefetch(
        _ request: PrefetchRequest, progress: @escaping @Sendable (ProgressReport) -> Void
    ) async throws -> PrefetchReply {
        try await answering {
            let start = Monotonic.now
            try await images.sync.waitUntilSynced()
            let (resolved, name) = try await images.resolver.resolve(request.reference)
            let pulled = Mutex<UInt64>(0)
            let manifest = try await images.opener.pull(resolved) { done, total in
                pulled.withLock { $0 = total }
                progress(
                    ProgressReport(phase: "pull", doneChunks: 0, totalChunks: 0, doneBytes: done, totalBytes: total))
            }
            let info = try await images.opener.open(manifest, name: name, mount: false)
            let chunks = info.blobs.reduce(UInt64(0)) { $0 + UInt64($1.chunkCount) }
            let resident = info.blobs.reduce(UInt64(0)) { $0 + UInt64($1.residentCount) }
            let total = info.blobs.reduce(UInt64(0)) { $0 + $1.rawSize }
            let before = chunks == 0 ? 0 : UInt64(Double(total) * Double(resident) / Double(chunks))
            @Sendable func report(_ outcome: BulkJob.Outcome) {
                progress(
                    ProgressReport(
                        phase: "fetch", doneChunks: min(chunks, resident + outcome.filled), totalChunks: chunks,
                        doneBytes: min(total, before + outcome.rawBytes), totalBytes: total))
            }
            report(BulkJob.Outcome())
            let outcome = await images.locks.holding(manifest.digest) { [pipeline] in
                await pipeline.prefetch(manifest.keys, progress: report)
            }
            try Task.checkCancellation()
            guard outcome.failed == 0 else {
                throw await incomplete(
                    request.reference, manifest, "\(outcome.failed) of \(chunks) chunks are missing", since: start)
            }
            // Layers that were missing and are complete have come as a whole.
            let missing = Set(resolved.missingLayers.map(\.archive))
            let whole = info.blobs.filter { missing.contains($0.digest) && $0.residentCount == $0.chunkCount }
            return PrefetchReply(
                reference: request.reference, manifestDigest: manifest.digest, chunks: chunks,
                filledChunks: whole.reduce(outcome.filled) { $0 + UInt64($1.chunkCount) },
                fetchedBytes: outcome.fetchedBytes + pulled.withLock { $0 }, seconds: Self.seconds(since: start))
        }
    }

    /// The error for an image that was not fetched completely, with the most likely reason. `start` is when its fetch
    /// began.
    private func incomplete(
        _ name: String, _ manifest: ImageManifest, _ missing: String, since start: Monotonic
    ) async -> any Error {
        if await images.space.isSpaceShort {
            return ControlError(
                .noSpace, "\(name) does not fit on the disk of \(doctorParts.stateDirectory): \(missing)",
                hint: "free up space there, or run chunkctl gc, then run it again: fetched chunks are kept")
        }
        // An event that repeats soon keeps the time of its first occurrence.
        let began = WallClock.seconds - Self.seconds(since: start) - Double(EventLog.sameForMilliseconds) / 1000
        var reason = metrics.events.events(after: 0).events
            .last { $0.kind == .sourceFailed && $0.subject != "mirror" && $0.unixSeconds >= began }
            .map { "\($0.subject): \($0.detail)" }
        do {
            let registry = doctorParts.registry
            try await ImageService.within(.seconds(5)) {
                try await registry.ping(registry: manifest.reference.registry)
            }
        } catch let error as RegistryError { reason = error.message } catch {
            reason = "\(manifest.reference.registry) is not responding"
        }
        return AgentError(.incomplete, "could not fetch all of \(name): \(reason ?? "see chunkd's log") (\(missing))")
    }

    package func verify(
        _ request: VerifyRequest, progress: @escaping @Sendable (ProgressReport) -> Void
    ) async throws -> VerifyReply {
        try await answering {
            let start = Monotonic.now
            try await images.sync.waitUntilSynced()
            let manifest = try await images.resolver.stored(request.reference)
            let info = try await images.opener.open(manifest, name: nil, mount: false)
            var run = VerifyRun(
                total: info.blobs.reduce(0) { $0 + UInt64($1.chunkCount) },
                totalBytes: info.blobs.reduce(0) { $0 + $1.rawSize }, progress: progress)
            for (blob, key) in zip(info.blobs, manifest.keys) {
                try await verify(blob, key, repair: request.repair, &run)
            }
            return VerifyReply(
                reference: request.reference, manifestDigest: manifest.digest, checkedChunks: run.checked,
                absentChunks: run.absent, badChunks: UInt64(run.bad.count), repairedChunks: run.repaired, bad: run.bad,
                seconds: Self.seconds(since: start))
        }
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
                let repaired = repair ? await pipeline.repair(key, result.bad) : []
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
