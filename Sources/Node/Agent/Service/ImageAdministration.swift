import AgentTelemetry
import ChunkCore
import ControlAPI
import Eviction
import ImageState
import Images
import Logging
import Telemetry

/// Unmounts, pins and removes images by name for chunkctl, and reports the results in metrics, events and the log.
struct ImageAdministration {
    let images: ImageService
    let metrics: AgentMetrics
    let logger: Logger

    func umount(_ request: UmountRequest) async throws -> UmountReply {
        do {
            var reply = UmountReply(manifestDigest: request.manifestDigest, released: false)
            if request.dryRun == true { return reply }
            reply.released = try await images.evictor.close(request.manifestDigest)
            if reply.released { metrics.events.note(.unmounted, "\(request.manifestDigest)") }
            return reply
        } catch {
            let error: ControlError = ControlError.from(error)
            logger.warning(
                "umount failed", metadata: ["manifest": "\(request.manifestDigest)", "error": "\(error)"])
            throw error
        }
    }

    func pin(_ request: PinRequest) async throws -> PinReply {
        try await images.sync.waitUntilSynced()
        let digest = try await images.resolver.storedDigest(request.reference)
        if request.pinned { try await images.opener.makeComplete(digest) }
        try await images.evictor.setPinned(digest, request.pinned)
        return PinReply(reference: request.reference, manifestDigest: digest, pinned: request.pinned)
    }

    func removeImage(_ request: RemoveImageRequest) async throws -> RemoveImageReply {
        try await images.sync.waitUntilSynced()
        let digest: Digest
        do { digest = try await images.resolver.storedDigest(request.reference) } catch {
            guard let offered: Digest = try await images.manifest(offeredAs: request.reference) else { throw error }
            digest = offered
        }
        let freed = try await images.evictor.removeOnRequest(digest, name: request.reference)
        return RemoveImageReply(reference: request.reference, manifestDigest: digest, freedBytes: freed)
    }

    func collectGarbage(_ request: GarbageRequest) async throws -> GarbageReply {
        try await images.sync.waitUntilSynced()
        let layers = request.dryRun ? 0 : await images.evictor.removeSpareLayers()
        let removed = try await images.evictor.collect(.all, dryRun: request.dryRun)
        return GarbageReply(
            dryRun: request.dryRun, removed: removed, freedBytes: removed.reduce(layers) { $0 + $1.freedBytes })
    }
}
