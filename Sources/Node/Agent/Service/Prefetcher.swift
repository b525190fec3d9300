import AgentTelemetry
import Catalogue
import ChunkCore
import Cluster
import Concurrency
import ControlAPI
import Eviction
import FetchScheduling
import Fetching
import ImageState
import Images
import LinuxSystem
import OCISpec
import RegistryClient
import Synchronization

/// Downloads a whole image on request.
struct Prefetcher {
    let images: ImageService
    let fetchQueue: FetchEventQueue
    let registry: RegistryClient
    let events: EventLog
    let stateDirectory: String

    func prefetch(_ request: PrefetchRequest, progress: @escaping ControlCall.Progress) async throws -> PrefetchReply {
        let start = Monotonic.now
        try await images.sync.waitUntilReadyToPull()
        let reference: String = request.reference
        let latest: Monitor<ProgressReport> = Monitor(ProgressReport("resolve"))
        let current: @Sendable () -> ProgressReport = { latest.withLock { $0 } }
        let heartbeat: Heartbeat = Heartbeat(for: reference, images, progress)
        do {
            return try await heartbeat.sending(current) {
                let (found, name) = try await images.resolver.resolve(
                    reference, for: .administrator(request.hub, s3: request.s3, for: reference))
                var resolved: ResolvedManifest = found
                resolved.request.priority = .prefetch
                latest.withLock { $0 = ProgressReport("open") }
                return try await fetch(resolved, name: name, requestedAs: reference, since: start) { report in
                    latest.withLock { $0 = report }
                    heartbeat.send(report)
                }
            }
        } catch { throw ControlError.from(error, fetching: reference) }
    }

    /// - Parameter admit: gets the least number of bytes that the next phase will write, and throws to prevent it.
    func fetch(
        _ resolved: ResolvedManifest, name: String?, requestedAs reference: String, since start: Monotonic = .now,
        admit: @Sendable (UInt64) async throws -> Void = { _ in }, progress: @escaping ControlCall.Progress
    ) async throws -> PrefetchReply {
        // The sizes come from the registry, so their sum must not overflow.
        try await admit(resolved.missingLayers.reduce(0) { $0 + min($1.descriptor.size, 1 << 50) })
        let pulled = Mutex<UInt64>(0)
        let manifest = try await images.downloads.tracking(resolved, as: reference) { note in
            try await images.opener.pull(resolved) { done, total in
                note(done, total)
                pulled.withLock { $0 = total }
                progress(ProgressReport("pull", done: done, of: total))
            }
        }
        let info = try await images.opener.open(manifest, name: name, mount: false)
        let chunks = info.chunkCount
        let resident = info.residentCount
        let total = info.rawSize
        let before = chunks == 0 ? 0 : UInt64(Double(total) * Double(resident) / Double(chunks))
        @Sendable func report(_ outcome: BulkJob.Outcome) {
            progress(
                ProgressReport(
                    phase: "fetch", doneChunks: min(chunks, resident + outcome.filled), totalChunks: chunks,
                    doneBytes: min(total, before + outcome.rawBytes), totalBytes: total))
        }
        report(BulkJob.Outcome())
        let wait: Duration? =
            resident < chunks ? images.dependencies.cluster?.images.headStart(for: manifest.digest) : nil
        try await admit(resident == chunks ? 0 : total - min(total, before))
        let outcome = await images.locks.holding(manifest.digest) { [fetchQueue, images] in
            await images.evictor.kept.sendToGate()
            if resident < chunks {
                await images.space.prepare(for: total - min(total, before), isPreheat: resolved.request.isPreheat)
            }
            // A cancellation also ends the prefetch.
            if let wait { try? await Task.sleep(for: wait) }
            return await fetchQueue.prefetch(manifest.keys, progress: report)
        }
        try Task.checkCancellation()
        guard outcome.failed == 0 else {
            throw await incomplete(
                reference, manifest, "\(outcome.failed) of \(chunks) chunks are missing", since: start)
        }
        // Layers that were missing and are complete have come as a whole.
        let missing = Set(resolved.missingLayers.map(\.diffID))
        let whole = info.blobs.filter { missing.contains($0.digest) && $0.residentCount == $0.chunkCount }
        var reply: PrefetchReply = PrefetchReply(
            reference: reference, manifestDigest: manifest.digest, chunks: chunks,
            filledChunks: whole.reduce(outcome.filled) { $0 + UInt64($1.chunkCount) },
            fetchedBytes: outcome.fetchedBytes + pulled.withLock { $0 }, seconds: start.secondsElapsed)
        (reply.commit, reply.pinnedReference) = manifest.modelVersion(requestedAs: reference)
        reply.originError = resolved.request.outage
        reply.unmatchedPatterns = (try? Reference(reference))?.selection.unmatchedPatterns(in: manifest.bytes)
        return reply
    }

    /// The error for an image that was not fetched completely, with the most likely reason. `start` is when its fetch
    /// began.
    private func incomplete(
        _ name: String, _ manifest: ResolvedManifest, _ missing: String, since start: Monotonic
    ) async -> any Error {
        if await images.space.isSpaceLow {
            return ControlError(
                .noSpace, "\(name) does not fit on the disk of \(stateDirectory): \(missing)",
                hint: "free up space there, or run chunkctl gc, then run it again: fetched chunks are kept")
        }
        if let corrupt: BlobKey = await fetchQueue.snapshot().quarantined.first(where: manifest.keys.contains) {
            return ControlError(
                .unreachable,
                "could not fetch all of \(name): its registry sent corrupt data for blob \(corrupt.blob) (\(missing))",
                hint: "check the registry's storage and every cache in front of it; fetched chunks are kept")
        }
        // An event that repeats soon keeps the time of its first occurrence.
        let began = WallClock.seconds - start.secondsElapsed - Double(EventLog.sameForMilliseconds) / 1000
        var reason = events.events(after: 0).events
            .last { $0.kind == .sourceFailed && $0.subject != "mirror" && $0.unixSeconds >= began }
            .map { "\($0.subject): \($0.detail)" }
        do {
            try await withTimeout(.seconds(5)) {
                // A model may have come from another endpoint than the node's.
                if manifest.reference.isInRegistry { try await registry.ping(registry: manifest.reference.registry) }
            }
        } catch let error as RegistryError { reason = error.message } catch {
            reason = "\(manifest.reference.registry) is not responding"
        }
        return AgentError(.incomplete, "could not fetch all of \(name): \(reason ?? "see chunkd's log") (\(missing))")
    }
}
