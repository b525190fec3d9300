import AgentTelemetry
import ChunkCore
import Concurrency
import ControlAPI
import Eviction
import ImageState
import Images
import LinuxSystem
import Logging
import OCISpec
import RegistryClient
import Synchronization
import Telemetry

/// Mounts images by name for chunkctl and the CSI driver, and reports the results in metrics, events and the log.
/// Thread-safe.
final class Mounter: Sendable {
    /// Requests with different credentials never share a pull, since it proves access too.
    private struct PullKey: Hashable {
        let request: VolumeRequest
        let image: Digest
        let completes: Bool
    }

    private typealias Resolved = (manifest: ResolvedManifest, name: String?)

    private static let maxUIDLength: Int = 64

    private let images: ImageService
    private let prefetcher: Prefetcher
    private let metrics: AgentMetrics
    private let logger: Logger
    /// The kubelet abandons a call after two minutes, and can wait as long again before it retries.
    private let volumeLookups: SingleFlight<VolumeRequest, Resolved> = SingleFlight(idleTimeout: .seconds(300))
    private let volumePulls: SingleFlight<PullKey, ResolvedManifest> = SingleFlight(idleTimeout: .seconds(300))
    /// The progress of the complete downloads that mounts wait for.
    private let completions: Mutex<[Digest: ProgressReport]> = Mutex([:])

    init(images: ImageService, metrics: AgentMetrics, logger: Logger) {
        (self.images, self.metrics, self.logger) = (images, metrics, logger)
        prefetcher = Prefetcher(
            images: images, fetchQueue: images.dependencies.fetchQueue, registry: images.dependencies.registry,
            events: metrics.events, stateDirectory: images.space.directory)
    }

    func mount(_ request: MountRequest, progress: @escaping ControlCall.Progress) async throws -> MountReply {
        try await reporting(request.reference, isVolume: false) {
            try await images.sync.waitUntilReadyToPull()
            let requester: Requester? = await self.requester(of: request)
            return try await open(request.reference, request.download, isVolume: false, progress) {
                try await images.opener.resolve(toMount: request.reference, for: requester)
            } prepare: { manifest, name in
                if let pinned = request.pinnedDigest, pinned != manifest.digest {
                    throw ControlError(
                        .conflict, "\(request.reference) is \(manifest.digest), expected \(pinned)",
                        hint: "the tag was moved; mount by digest to keep the earlier image")
                }
                guard request.download == .complete else { return manifest }
                let pulled = try await pull(manifest, as: request.reference)
                try await complete(pulled, name: name, as: request.reference)
                return pulled
            }
        }
    }

    /// No finished proof of access is reused. A pull that outlives its callers mounts nothing.
    func mountVolume(_ asked: VolumeRequest, progress: @escaping ControlCall.Progress) async throws -> MountReply {
        // Without the pod, so that replicas share a pull.
        let request = VolumeRequest(reference: asked.reference, credentials: asked.credentials)
        let completes = asked.download == .complete
        let pod = asked.podUID.map { String($0.prefix(Self.maxUIDLength)) }
        let reply = try await reporting(request.reference, isVolume: true) {
            let requester: Requester = try Requester.pod(request)
            try await images.sync.waitUntilReadyToPull()
            return try await open(request.reference, asked.download, isVolume: true, progress) {
                try await volumeLookups.run(request) { [images] in
                    try await images.opener.resolve(toMount: request.reference, for: requester)
                }
            } prepare: { manifest, name in
                if let pod { metrics.pulls.begin(pod, manifest.digest, volumeBytes: manifest.document.registryBytes) }
                let key = PullKey(request: request, image: manifest.digest, completes: completes)
                return try await volumePulls.run(key) { [self] in
                    try await images.space.asVolume(manifest.digest) {
                        if asked.download != .onDemand {
                            try await images.space.requireRoom(forArchivesOf: manifest, named: request.reference)
                        }
                        let proven = try await images.opener.challenge(try await pull(manifest, as: request.reference))
                        if completes { try await complete(proven, name: name, as: request.reference) }
                        return proven
                    }
                }
            }
        }
        let isLazy = reply.residentChunks < reply.chunks
        if let pod { metrics.pulls.finish(pod, reply.manifestDigest, as: isLazy ? .lazy : .full, reason: nil) }
        return reply
    }

    /// A pinned model that is on the node needs no Hub. That lets /etc/fstab, which has no token, mount a gated one.
    private func requester(of request: MountRequest) async -> Requester? {
        guard let requester = Requester.administrator(request.hub, s3: request.s3, for: request.reference) else {
            return nil
        }
        guard request.hub?.token == nil, request.s3 == nil, let reference = try? Reference(request.reference),
            reference.digest != nil
        else { return requester }
        return await images.resolver.lastKnownImage(reference) == nil ? requester : nil
    }

    /// Downloads the layers and files that cannot be read lazily.
    private func pull(_ manifest: ResolvedManifest, as reference: String) async throws -> ResolvedManifest {
        try await images.downloads.tracking(manifest, as: reference) {
            try await images.opener.pull(manifest, progress: $0)
        }
    }

    /// Downloads the rest of a pulled image, into reserved space.
    private func complete(_ manifest: ResolvedManifest, name: String?, as reference: String) async throws {
        let image = manifest.digest
        defer { completions.withLock { $0[image] = nil } }
        _ = try await prefetcher.fetch(manifest, name: name, requestedAs: reference) { [images] bytes in
            if bytes > 0 { try await images.space.reserveRest(of: image, named: reference) }
        } progress: { [self] report in
            completions.withLock { $0[image] = report }
        }
    }

    /// Pins the request's credential until the image is complete. If that fails, it completes the image now.
    private func keepCredential(
        for manifest: ResolvedManifest, name: String?, as reference: String, _ download: DownloadMode?
    ) async throws -> ResolvedManifest {
        guard download != .complete,
            await !images.dependencies.registry(for: manifest).pinRequestCredential(for: manifest.request.reference),
            download != .onDemand
        else { return manifest }
        let pulled = try await pull(manifest, as: reference)
        try await complete(pulled, name: name, as: reference)
        return pulled
    }

    /// Mounts an image, and leaves it mounted only if it has its space or is to be read on demand.
    private func mount(
        _ manifest: ResolvedManifest, name: String?, as reference: String, _ download: DownloadMode?
    ) async throws -> GateProtocol.ImageInfo {
        @Sendable func open() async throws -> GateProtocol.ImageInfo {
            try await images.downloads.tracking(manifest, as: reference) {
                try await images.opener.open(manifest, name: name, mount: true, progress: $0)
            }
        }
        if download == .onDemand { return try await images.space.readingOnDemand(manifest.digest, open) }
        let info = try await open()
        do { try await images.space.requireReservation(of: manifest.digest, named: reference) } catch let error
            as ControlError where error.code == .noSpace
        {
            // In the message, since a pod's owner gets no hint.
            throw ControlError(
                .noSpace, error.message + "; to read only part of it, set download to on-demand", hint: error.hint)
        }
        return info
    }

    /// - Parameter prepare: runs between resolving and mounting, with the name that is recorded for the image.
    private func open(
        _ reference: String, _ download: DownloadMode?, isVolume: Bool, _ progress: @escaping ControlCall.Progress,
        resolve: () async throws -> Resolved, prepare: (ResolvedManifest, String?) async throws -> ResolvedManifest
    ) async throws -> MountReply {
        let start: Monotonic = .now
        let heartbeat: Heartbeat = Heartbeat(for: reference, images, progress)
        let (resolved, name) = try await heartbeat.sending({ ProgressReport("resolve") }, during: resolve)
        let digest: Digest = resolved.digest
        let wasMounted: Bool = await images.table.isMounted(digest)
        let current: @Sendable () -> ProgressReport = { [self] in
            images.downloads.status(of: digest).map(ProgressReport.init) ?? completions.withLock { $0[digest] }
                ?? ProgressReport("open")
        }
        let info: GateProtocol.ImageInfo = try await heartbeat.sending(current) {
            let prepared = try await prepare(resolved, name)
            return try await images.space.asVolume(isVolume ? digest : nil) {
                let secured = try await keepCredential(for: prepared, name: name, as: reference, download)
                return try await mount(secured, name: name, as: reference, download)
            }
        }
        var reply: MountReply = MountReply(
            reference: reference, manifestDigest: digest, mountPath: info.path, bootstrapBytes: info.bootstrapSize,
            rawBytes: info.rawSize, blobs: info.blobs.count, chunks: info.chunkCount,
            residentChunks: info.residentCount, alreadyMounted: wasMounted, seconds: start.secondsElapsed)
        (reply.commit, reply.pinnedReference) = resolved.modelVersion(requestedAs: reference)
        reply.originError = resolved.request.outage
        reply.unmatchedPatterns = (try? Reference(reference))?.selection.unmatchedPatterns(in: resolved.bytes)
        return reply
    }

    private func reporting(
        _ text: String, isVolume: Bool, _ body: () async throws -> MountReply
    ) async throws -> MountReply {
        // An invalid reference can have any length, and a token in its query.
        let reference: String = (try? Reference(text)) == nil ? String(text.prefix(256).prefix { $0 != "?" }) : text
        do {
            let reply: MountReply = try await body()
            metrics.mountSeconds.observe(reply.seconds)
            // chunkctl prints this warning itself. The kubelet has no way to show one.
            if isVolume, let patterns: [String] = reply.unmatchedPatterns {
                let text: String = "no file matches " + patterns.map { OCISpecError.quote($0) }.joined(separator: ", ")
                metrics.events.note(.other, reference, text)
                logger.warning(
                    "a volume's pattern matches no file",
                    metadata: ["reference": "\(reference)", "patterns": "\(patterns)"])
            }
            metrics.events.note(.mounted, reference, "\(reply.manifestDigest)" + (isVolume ? ", for a volume" : ""))
            logger.info(
                "mounted",
                metadata: [
                    "reference": "\(reference)", "manifest": "\(reply.manifestDigest)", "seconds": "\(reply.seconds)",
                ])
            return reply
        } catch {
            var error: ControlError = ControlError.from(error, fetching: reference)
            // The kubelet's retries during a long download are not failures.
            if isVolume, Task.isCancelled { throw error }
            if isVolume, error.code == .unauthorized {
                error.hint = "a volume uses only the Secret in its nodePublishSecretRef"
            }
            metrics.mountErrors[error.code.rawValue].increment()
            metrics.events.note(.mountFailed, reference, "\(error)")
            if Task.isCancelled {
                logger.info("mount canceled", metadata: ["reference": "\(reference)"])
            } else {
                logger.error("mount failed", metadata: ["reference": "\(reference)", "error": "\(error)"])
            }
            throw error
        }
    }
}

extension ResolvedManifest {
    /// The Hub's commit, and a reference that always gives the same files. Both are nil unless this is a model.
    func modelVersion(requestedAs text: String) -> (commit: String?, pinnedReference: String?) {
        guard isModel else { return (nil, nil) }
        let requested: Reference? = try? Reference(text)
        // Any artifact can claim a commit in its annotations.
        let commit: String? = (requested ?? reference).originKind == .hub ? document.hubCommit : nil
        return (commit, requested?.pinned(to: digest, manifest: document).description)
    }
}
