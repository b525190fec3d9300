import AgentTelemetry
import ChunkModel
import ControlAPI
import Images
import LinuxSystem
import Logging
import Telemetry

/// Mounts, pins and removes images by name for chunkctl, and reports the results in metrics, events and the log.
struct ImageAdministration {
    let images: ImageService
    let metrics: AgentMetrics
    let logger: Logger

    func mount(_ request: MountRequest) async throws -> MountReply {
        do {
            let reply = try await open(request)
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
            let error: ControlError = ControlError.from(error)
            metrics.mountErrors[error.code.rawValue].increment()
            metrics.events.note(.mountFailed, request.reference, "\(error)")
            logger.error("mount failed", metadata: ["reference": "\(request.reference)", "error": "\(error)"])
            throw error
        }
    }

    private func open(_ request: MountRequest) async throws -> MountReply {
        let start = Monotonic.now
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
            bootstrapBytes: info.bootstrapSize, rawBytes: info.rawSize,
            blobs: info.blobs.count, chunks: info.chunkCount,
            residentChunks: info.residentCount, alreadyMounted: wasMounted,
            seconds: start.secondsElapsed)
    }

    func umount(_ request: UmountRequest) async throws -> UmountReply {
        do {
            var reply = UmountReply(manifestDigest: request.manifestDigest, released: false)
            if request.dryRun == true { return reply }
            reply.released = try await images.evictor.close(request.manifestDigest)
            if reply.released { metrics.events.note(.unmounted, "\(request.manifestDigest)") }
            return reply
        } catch {
            let error: ControlError = ControlError.from(error)
            metrics.umountErrors[error.code.rawValue].increment()
            logger.warning(
                "umount failed", metadata: ["manifest": "\(request.manifestDigest)", "error": "\(error)"])
            throw error
        }
    }

    func pin(_ request: PinRequest) async throws -> PinReply {
        try await images.sync.waitUntilSynced()
        let digest = try await images.resolver.storedDigest(request.reference)
        try await images.evictor.setPinned(digest, request.pinned)
        return PinReply(reference: request.reference, manifestDigest: digest, pinned: request.pinned)
    }

    func removeImage(_ request: RemoveImageRequest) async throws -> RemoveImageReply {
        try await images.sync.waitUntilSynced()
        let digest = try await images.resolver.storedDigest(request.reference)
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
