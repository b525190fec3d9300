import AgentTelemetry
import ChunkCore
import Concurrency
import ControlAPI
import Eviction
import Fetching
import HTTPTransfer
import ImageState
import Images
import LinuxSystem
import Logging
import Mirror
import OCISpec
import RegistryClient
import Synchronization
import Telemetry

/// Mounts the images that chunksnap requests for containerd. It collects facts, and `PullPlan` decides. Thread-safe.
final class PullHandler: Sendable {
    /// How far a request has come.
    private enum Stage { case full, lowerLayers }

    /// Time between two looks at a download.
    private static let pollInterval: Duration = .milliseconds(200)
    /// Time between two signs of life during a download. chunksnap gives up after 120 s without one.
    private static let progressInterval: Duration = .seconds(20)
    /// Time after which a registry in trouble is not asked again, since the pull shows no progress meanwhile.
    private static let manifestTimeout: Duration = .seconds(5)
    /// Time after a 429 of Docker Hub for which chunkd leaves the remaining manifest requests to containerd.
    private static let rateLimitPause: Duration = .seconds(600)

    private let images: ImageService
    private let registry: RegistryClient
    /// The images that are known to be native or ordinary, from the mirror or from earlier requests.
    let manifests: ManifestNotes
    private let metrics: AgentMetrics
    private let logger: Logger
    /// A download outlives its last request by a minute, since containerd asks for one layer after the other. That of an
    /// OCI image ends at once if the request is cancelled.
    private let downloads: SingleFlight<String, Void> = SingleFlight(idleTimeout: .seconds(60))
    /// The end of the pause after Docker Hub's last 429.
    private let dockerHubLimitedUntil: Mutex<ContinuousClock.Instant?> = Mutex(nil)

    init(
        images: ImageService, registry: RegistryClient, manifests: ManifestNotes, metrics: AgentMetrics, logger: Logger
    ) {
        (self.images, self.registry, self.manifests) = (images, registry, manifests)
        (self.metrics, self.logger) = (metrics, logger)
    }

    /// Returns when containerd can have the lowest layer that it lacks, or the pull has ended. Throws only if the
    /// reference is invalid or the task is cancelled.
    func pull(_ request: ContainerPullRequest, progress: @escaping ControlCall.Progress) async throws -> PullOutcome {
        let reference: Reference
        do { reference = try Reference(request.reference) } catch {
            count(.undecided)
            throw error
        }
        // A request for a chain restores the layers of an earlier pull.
        if request.chain == nil { metrics.pulls.begin(reference.canonical, request.manifestDigest) }
        var kind: PullPlan.Failure.Kind = .unknown
        do {
            try await images.sync.waitUntilReadyToPull()
            var facts: PullPlan.Facts = await images.containers.pullFacts(reference)
            let manifest: ResolvedManifest = try await manifest(for: request, reference, facts)
            if case .oci = manifest.content { kind = .oci } else { kind = .native }
            facts.isNative = kind == .native
            await images.recordIndexes(of: manifest.digest)
            switch try await mount(manifest, name: ImageResolver.canonical(reference), request, facts, progress) {
            case .full: noteReady(manifest, reference)
            case .lowerLayers: return .mounted
            }
        } catch {
            if Task.isCancelled {
                metrics.pulls.abandon(reference.canonical, request.manifestDigest)
                logger.info("pull canceled", metadata: ["manifest": "\(request.manifestDigest)"])
                throw CancellationError()
            }
            return await outcome(after: error, kind, request, reference)
        }
        // A pull has used megabytes of buffers. containerd does not wait for their return to the kernel.
        Task { [images] in await images.dependencies.disk.run { Heap.trim() } }
        count(.mounted)
        metrics.events.note(.mounted, request.reference, "\(request.manifestDigest), for containers")
        logger.info(
            "mounted for containers",
            metadata: ["reference": "\(request.reference)", "manifest": "\(request.manifestDigest)"])
        return .mounted
    }

    private func count(_ result: ContainerImageResult) { metrics.containerImages[result.rawValue].increment() }

    private func noteReady(_ manifest: ResolvedManifest, _ reference: Reference) {
        let whole: ExplainedPull? = images.dependencies.reports.layers(of: manifest)?.first {
            $0.layer != nil && $0.method != "lazy"
        }
        metrics.pulls.finish(
            reference.canonical, manifest.digest, as: whole == nil ? .lazy : .full, reason: whole?.whyNotLazy)
    }

    private func mount(
        _ manifest: ResolvedManifest, name: String, _ request: ContainerPullRequest, _ facts: PullPlan.Facts,
        _ progress: @escaping ControlCall.Progress
    ) async throws -> Stage {
        // Each name of a native image has its own flight, since it has to be recorded.
        let nativeKey = "\(name) \(manifest.digest)"
        let isWanted: @Sendable () -> Bool = { [self] in downloads.running[nativeKey]?.isDeserted != true }
        let work: @Sendable () async throws -> Void = { [images] in
            if facts.isNative {
                images.containers.log(PullPlan(facts), name, manifest.digest)
                _ = try await images.opener.open(manifest, name: name, mount: true, isWanted: isWanted)
                try await images.space.requireReservation(of: manifest.digest, named: name)
            } else if request.chain != nil {
                // containerd has snapshots of these layers, so they cannot be left to it.
                _ = try await images.opener.open(try manifest.with(layersOf: request), name: nil, mount: true)
            } else {
                try await images.containers.openForContainers(try manifest.with(layersOf: request), name: name, facts)
            }
            if request.chain == nil { await images.beginStartWait(for: manifest) }
        }
        if facts.isNative {
            // Its metadata cannot be resumed, so that download goes on for a retry. A mount would take all its space.
            try await downloads.run(nativeKey) { [self] in
                let wasMounted = await images.table.isMounted(manifest.digest)
                try await work()
                if !wasMounted, !isWanted(), await images.table.isMounted(manifest.digest) {
                    _ = try await images.evictor.removeIfUnused(manifest.digest)
                }
            }
            return .full
        }
        // Another repository may be slower, or not serve the image.
        func key(from chain: Digest?) -> String {
            "\(manifest.reference.name)@\(manifest.digest) \([chain, request.chain])"
        }
        // The download that began with a lower layer brings this one too.
        let running: [String: SingleFlight<String, Void>.Flight] = downloads.running
        let lower: ArraySlice<Digest> =
            request.fromChain == nil ? [] : manifest.image.chains.prefix { $0 != request.fromChain }
        let download: SingleFlight<String, Void>.Flight =
            lower.lazy.compactMap { running[key(from: $0)] }.first
            ?? downloads.begin(key(from: request.fromChain), work).flight
        let stage = try await download.attend {
            try await follow($0, of: manifest, until: request.chain == nil ? request.fromChain : nil, progress)
        }
        return if let stage { stage } else { try await mount(manifest, name: name, request, facts, progress) }
    }

    /// Waits until the download ends, or containerd can have the layer `chain`.
    private func follow(
        _ download: SingleFlight<String, Void>.Flight, of manifest: ResolvedManifest, until chain: Digest?,
        _ progress: @escaping ControlCall.Progress
    ) async throws -> Stage {
        try await withThrowingTaskGroup(of: Stage.self) { group in
            group.addTask {
                try await download.wait()
                return .full
            }
            group.addTask {
                var nextReport = ContinuousClock.now + Self.progressInterval
                while true {
                    try await Task.sleep(for: Self.pollInterval)
                    if let chain, await self.images.containers.provides(chain, of: manifest) { return .lowerLayers }
                    guard ContinuousClock.now >= nextReport else { continue }
                    nextReport = .now + Self.progressInterval
                    self.count(.pulling)
                    progress(ProgressReport(phase: "pull", doneChunks: 0, totalChunks: 0, doneBytes: 0, totalBytes: 0))
                }
            }
            defer { group.cancelAll() }
            return try await group.next() ?? .full
        }
    }

    /// The image's manifest: as it passed through the mirror, from disk, or else from the registry. Throws
    /// `LeftToContainerd` as soon as the plan says so.
    private func manifest(
        for request: ContainerPullRequest, _ reference: Reference, _ known: PullPlan.Facts
    ) async throws -> ResolvedManifest {
        let digest: Digest = request.manifestDigest
        let note: ManifestNotes.Note? = manifests.find(digest, in: reference)
        // Docker Hub counts manifests against a client's limit, and does not count layers.
        let isCounted: Bool = DockerHub.aliases.contains(reference.registry) && note?.manifest == nil
        var facts: PullPlan.Facts = known
        facts.isRateLimited = isCounted && dockerHubLimitedUntil.withLock { $0.map { .now < $0 } ?? false }
        let plan: PullPlan = PullPlan(facts)
        let isLeftIfOCI: Bool = plan.method == .containerd && request.chain == nil
        if isLeftIfOCI, note != nil || isCounted, await isOCI(request, reference) {
            throw LeftToContainerd(plan)
        }
        if request.chain == nil, note?.manifest == nil { try await checkMirrors(for: request, reference, known) }
        if let bytes = note?.manifest {
            try await images.dependencies.disk.run { [content = images.dependencies.content] () throws(SystemError) in
                try content.write(.manifest, digest, bytes)
            }
        }
        return try await RegistryClient.$retriesEnd.withValue(ContinuousClock.now + Self.manifestTimeout) {
            let document: RawManifest = try await images.containers.document(digest, by: reference)
            if document.isOCI {
                manifests.noteOCIImage(digest, in: reference)
                if isLeftIfOCI { throw LeftToContainerd(plan) }
            }
            if document.isModel {
                var artifact: PullPlan.Facts = known
                artifact.obstacle = "it is an artifact, not a container image"
                throw LeftToContainerd(PullPlan(artifact))
            }
            return try await images.containers.manifest(document, by: reference, isRestoring: request.chain != nil)
        }
    }

    /// Throws `LeftToContainerd` if the agent would skip a pull-through cache that containerd may be able to use.
    private func checkMirrors(
        for request: ContainerPullRequest, _ reference: Reference, _ known: PullPlan.Facts
    ) async throws {
        let image: Reference = reference.byDigest(request.manifestDigest)
        let host: String? = try? await withTimeout(Self.manifestTimeout) { [registry] in
            await registry.mirrorThatRejects(image)
        }
        guard let host, await isOCI(request, reference) else { return }
        var facts: PullPlan.Facts = known
        facts.obstacle = "the registry's mirror \(host) rejects chunkd, or has an unknown certificate"
        throw LeftToContainerd(PullPlan(facts))
    }

    // MARK: - Errors

    /// Records for `explain` that chunksnap has left the rest of a pulled image to containerd.
    func noteUnpacked(_ image: UnpackedImage) {
        guard let reference = try? Reference(image.reference) else { return }
        var facts: PullPlan.Facts = PullPlan.Facts()
        facts.obstacle = image.reason
        images.containers.log(PullPlan(facts), ImageResolver.canonical(reference), image.manifestDigest)
    }

    private func outcome(
        after error: any Error, _ kind: PullPlan.Failure.Kind, _ request: ContainerPullRequest, _ reference: Reference
    ) async -> PullOutcome {
        // A reservation was refused. containerd would only fill the disk.
        if let refusal = error as? ControlError, refusal.code == .noSpace {
            report(refusal, request, .failed)
            metrics.pulls.abandon(reference.canonical, request.manifestDigest)
            return .noSpace
        }
        if DockerHub.aliases.contains(reference.registry), (error as? RegistryError)?.code == .rateLimited {
            dockerHubLimitedUntil.withLock { $0 = .now + Self.rateLimitPause }
        }
        var failure: PullPlan.Failure = PullPlan.Failure()
        failure.isChain = request.chain != nil
        failure.isOfNode = [.gateAway, .deadline, .noSpace].contains(ControlError.from(error).code)
        failure.kind = kind == .unknown ? await inferKind(from: error, request, reference) : kind
        let outcome: PullOutcome = PullPlan.outcome(after: failure)
        guard outcome == .leftToContainerd else {
            report(error, request, outcome)
            metrics.pulls.abandon(reference.canonical, request.manifestDigest)
            return outcome
        }
        var facts: PullPlan.Facts = PullPlan.Facts()
        facts.obstacle = "\(error)"
        let plan: PullPlan = (error as? LeftToContainerd)?.plan ?? PullPlan(facts)
        if kind == .unknown, await images.table.states[request.manifestDigest] == nil {
            // This pull has got no layer, and those of an earlier one are gone.
            images.dependencies.reports.forget(request.manifestDigest)
        }
        count(.oci)
        metrics.pulls.finish(
            reference.canonical, request.manifestDigest, as: .containerd, reason: HandoverReason(plan).rawValue)
        images.containers.log(plan, ImageResolver.canonical(reference), request.manifestDigest)
        return outcome
    }

    /// The kind of an image whose manifest could not be loaded.
    private func inferKind(
        from error: any Error, _ request: ContainerPullRequest, _ reference: Reference
    ) async -> PullPlan.Failure.Kind {
        if request.chain == nil {
            // chunkd can parse the manifest of every image that it has built.
            if error is LeftToContainerd || ControlError.from(error).code == .unsupported { return .oci }
            if manifests.find(request.manifestDigest, in: reference)?.isOCI == true { return .oci }
            if (error as? RegistryError).map(Self.mayServeLayers) ?? true, await isOCI(request, reference) {
                return .oci
            }
        }
        // A native image that is damaged or of a later version.
        return (error as? AgentError)?.code == .image ? .native : .unknown
    }

    /// A registry that limits manifests, or fails them, may still serve layers. One that rejects chunkd does not, and one
    /// that is silent would only delay containerd's attempt.
    private static func mayServeLayers(after error: RegistryError) -> Bool {
        [.rateLimited, .serverError, .circuitOpen].contains(error.code) || error.transfer == .connectionReset
    }

    /// Names the cause and the cure, since containerd's own message names neither.
    private func report(_ error: any Error, _ request: ContainerPullRequest, _ outcome: PullOutcome) {
        let result: ContainerImageResult = outcome == .failed ? .failed : .undecided
        count(result)
        let failure: PullFailure = PullFailure(error)
        var metadata: Logger.Metadata = [
            "reference": "\(request.reference)", "result": "\(result)", "cause": "\(failure.cause)",
            "cure": "\(failure.cure)", "error": "\(error)",
        ]
        if outcome == .undecided {
            metadata["effect"] = "containerd pulls it, and reports 'no processor for media-type' for a native image"
        }
        logger.error("cannot mount an image for containers", metadata: metadata)
        metrics.events.note(.mountFailed, request.reference, "\(failure.cause): \(failure.cure)")
    }

    /// Whether an earlier manifest or the image's first layer shows that chunkd did not build it. A bootstrap begins with
    /// 1,024 zeros (EROFS), an archive with the mark of its compression or a file's name. False when the layer cannot
    /// be read.
    private func isOCI(_ request: ContainerPullRequest, _ reference: Reference) async -> Bool {
        if let note = manifests.find(request.manifestDigest, in: reference) { return note.isOCI }
        guard let layer = request.firstLayer else { return false }
        let seen: Monitor<UInt8?> = Monitor(nil)
        do {
            try await withTimeout(Self.manifestTimeout) { [registry] in
                _ = try await RegistryClient.$retriesEnd.withValue(ContinuousClock.now) {
                    try await registry.blobRange(layer, of: reference, range: 0..<1) { piece in
                        seen.withLock { $0 = piece.first }
                        return .continue
                    }
                }
            }
        } catch { return false }
        guard let first = seen.withLock({ $0 }), first != 0 else { return false }
        manifests.noteOCIImage(request.manifestDigest, in: reference)
        return true
    }
}
