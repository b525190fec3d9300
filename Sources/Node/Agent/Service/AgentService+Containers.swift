import AgentTelemetry
import ChunkModel
import Concurrency
import ControlAPI
import Fetching
import HTTPTransfer
import Images
import LinuxSystem
import Logging
import Mirror
import OCISpec
import RegistryClient
import Synchronization
import Telemetry

/// Images for containers. chunksnap serves containerd, and asks for images that are not on the node.
extension AgentService {
    /// Time after which a registry in trouble is not asked again, since the pull shows no progress meanwhile.
    private static let manifestPatience: Duration = .seconds(5)
    /// Time after a 429 of Docker Hub for which chunkd leaves the remaining manifest requests to containerd.
    private static let rateLimitPause: Duration = .seconds(600)

    package func containerImage(_ request: ContainerImageRequest) async throws -> ContainerImageReply {
        var result: ContainerImageResult = .undecided
        defer { metrics.containerImages[result.rawValue].increment() }
        let reference: Reference = try await answering { try Reference(request.reference) }
        let isMounted: Bool
        do { isMounted = try await open(request, reference, &result) } catch {
            throw await refusal(after: error, request, reference, &result)
        }
        guard isMounted else {
            result = .pulling
            throw ControlError(.stillPulling, "the layers of \(request.reference) are being pulled")
        }
        result = .mounted
        metrics.events.note(.mounted, request.reference, "\(request.manifestDigest), for containers")
        logger.info(
            "mounted for containers",
            metadata: ["reference": "\(request.reference)", "manifest": "\(request.manifestDigest)"])
        return ContainerImageReply(manifestDigest: request.manifestDigest)
    }

    /// Mounts an image. False when its layers are still being pulled. `result` becomes what an error would mean.
    private func open(
        _ request: ContainerImageRequest, _ reference: Reference, _ result: inout ContainerImageResult
    ) async throws -> Bool {
        try await images.waitUntilSynced()
        var facts: PullPlan.Facts = await images.pullFacts(reference)
        facts.mayWait = request.repeats ?? false
        let manifest: ImageManifest = try await manifest(for: request, reference, facts)
        let name: String = ImageService.canonical(reference)
        result = .failed
        guard case .ordinary = manifest.content else {
            facts.isNative = true
            images.log(PullPlan(facts), name, manifest.digest)
            _ = try await images.open(manifest, name: name, mount: true)
            return true
        }
        // containerd cannot unpack a layer that it has a snapshot of.
        if request.chain == nil { result = .ordinary }
        let work: @Sendable () async throws -> Void = { [images, facts] in
            if let chain = request.chain { return try await images.openBeginning(of: manifest, upTo: chain) }
            try await images.openForContainers(manifest, name: name, facts)
        }
        guard facts.mayWait else {
            try await work()
            return true
        }
        // Another repository may be slower, or not give the image.
        let key: String = "\(manifest.reference.name)@\(manifest.digest) \(request.chain?.description ?? "")"
        let isCrowded: Bool = waitingForPulls.add(1, ordering: .relaxed).newValue > 16
        defer { waitingForPulls.subtract(1, ordering: .relaxed) }
        return try await containerPulls.begin(key, work).flight.wait(atMost: isCrowded ? .zero : .seconds(20)) != nil
    }

    /// The image's manifest: as it passed through the mirror, from disk, or else from the registry. Throws
    /// `LeftToContainerd` as soon as the plan says so.
    private func manifest(
        for request: ContainerImageRequest, _ reference: Reference, _ known: PullPlan.Facts
    ) async throws -> ImageManifest {
        let digest: Digest = request.manifestDigest
        let note: ManifestNotes.Note? = manifests.find(digest)
        // Docker Hub counts manifests against a client's limit, and does not count layers.
        let isCounted: Bool = reference.registry == DockerHub.name && note?.manifest == nil
        var facts: PullPlan.Facts = known
        facts.isRateLimited = isCounted && dockerHubLimitedUntil.withLock { $0.map { .now < $0 } ?? false }
        let plan: PullPlan = PullPlan(facts)
        let isLeftIfOrdinary: Bool = plan.method == .containerd && request.chain == nil
        if isLeftIfOrdinary, note != nil || isCounted, await isOrdinary(request, reference) {
            throw LeftToContainerd(plan)
        }
        if let bytes = note?.manifest {
            try await images.parts.disk.run { [content = images.parts.content] () throws(SystemError) in
                try content.write(.manifest, digest, bytes)
            }
        }
        return try await RegistryClient.$retriesEnd.withValue(ContinuousClock.now + Self.manifestPatience) {
            try await images.manifest(digest, by: reference) { [manifests] in
                manifests.noteOrdinary(digest)
                if isLeftIfOrdinary { throw LeftToContainerd(plan) }
            }
        }
    }

    // MARK: - Errors

    /// The answer after an error. Its status tells chunksnap whether containerd goes on by itself.
    private func refusal(
        after error: any Error, _ request: ContainerImageRequest, _ reference: Reference,
        _ result: inout ContainerImageResult
    ) async -> ControlError {
        if reference.registry == DockerHub.name, (error as? RegistryError)?.code == .rateLimited {
            dockerHubLimitedUntil.withLock { $0 = .now + Self.rateLimitPause }
        }
        if let plan = await fallback(after: error, request, reference, result) {
            result = .ordinary
            images.log(plan, ImageService.canonical(reference), request.manifestDigest)
            return ControlError(.unsupported, "containerd has to pull \(request.reference): \(plan.reason)")
        }
        var answer: ControlError = ControlError.from(error)
        // The image is one of chunkd's. It is damaged or of a later version.
        if (error as? AgentError)?.code == .image { result = .failed }
        if result == .failed {
            // The status must not make containerd download it.
            if ![503, 504, 507].contains(answer.code.httpStatus) {
                answer = ControlError(.imageFailed, answer.message, hint: answer.hint)
            }
        } else if let code = postponement(error, reference) {
            result = .postponed
            answer = ControlError(code, answer.message, hint: "the pull must be retried")
        }
        report(error, request, result)
        return answer
    }

    /// The plan that leaves the image to containerd after an error; nil when it may be a chunkd image.
    private func fallback(
        after error: any Error, _ request: ContainerImageRequest, _ reference: Reference,
        _ result: ContainerImageResult
    ) async -> PullPlan? {
        if let left = error as? LeftToContainerd { return left.plan }
        guard request.chain == nil, result != .failed else { return nil }
        // chunkd can parse the manifest of every image that it has built.
        var isContainerds: Bool =
            result == .ordinary || ControlError.from(error).code == .unsupported
            || manifests.find(request.manifestDigest)?.isOrdinary == true
        // A registry that limits manifests, or has lost some, may still give layers. One that refuses chunkd does not.
        if !isContainerds, !(error is RegistryError) || postponement(error, reference) != nil {
            isContainerds = await isOrdinary(request, reference)
        }
        var facts: PullPlan.Facts = PullPlan.Facts()
        facts.obstacle = "\(error)"
        return isContainerds ? PullPlan(facts) : nil
    }

    /// Names the cause and the cure, since containerd's own message names neither.
    private func report(_ error: any Error, _ request: ContainerImageRequest, _ result: ContainerImageResult) {
        let failure: PullFailure = PullFailure(error)
        var metadata: Logger.Metadata = [
            "reference": "\(request.reference)", "result": "\(result)", "cause": "\(failure.cause)",
            "cure": "\(failure.cure)", "error": "\(error)",
        ]
        if result == .undecided {
            metadata["effect"] = "containerd pulls it, and reports 'no processor for media-type' for a native image"
        }
        logger.error("cannot mount an image for containers", metadata: metadata)
        metrics.events.note(.mountFailed, request.reference, "\(failure.cause): \(failure.cure)")
    }

    /// The code for an error that may be gone at the next attempt; nil for other errors.
    private func postponement(_ error: any Error, _ reference: Reference) -> ControlError.Code? {
        // containerd has the manifest and did not get it from the mirror, so it reaches a registry that chunkd does not.
        if doctorParts.mirrored.contains(MirrorRequest.everyRegistry) { return nil }
        return switch (error as? RegistryError)?.code {
        case .rateLimited: .registryBusy
        case .serverError: .registryFailing
        // If chunkd has never reached a registry, it may never be able to. containerd may reach it, and goes on.
        case .circuitOpen: doctorParts.registry.hasAnswered(reference.registry) ? .registryFailing : nil
        case .unreachable: doctorParts.registry.hasAnswered(reference.registry) ? .registrySilent : nil
        default: nil
        }
    }

    /// Whether an earlier manifest or the image's first layer shows that chunkd did not build it. A bootstrap begins with
    /// 1,024 zeros (EROFS), an archive with the mark of its compression or a file's name. False when the layer cannot
    /// be read.
    private func isOrdinary(_ request: ContainerImageRequest, _ reference: Reference) async -> Bool {
        if let note = manifests.find(request.manifestDigest) { return note.isOrdinary }
        guard let layer = request.firstLayer else { return false }
        let seen: Monitor<UInt8?> = Monitor(nil)
        do {
            try await ImageService.within(Self.manifestPatience) { [registry = doctorParts.registry] in
                _ = try await RegistryClient.$retriesEnd.withValue(ContinuousClock.now) {
                    try await registry.blobRange(layer, of: reference, range: 0..<1) { piece in
                        seen.withLock { $0 = piece.first }
                        return .continue
                    }
                }
            }
        } catch { return false }
        guard let first = seen.withLock({ $0 }), first != 0 else { return false }
        manifests.noteOrdinary(request.manifestDigest)
        return true
    }
}
