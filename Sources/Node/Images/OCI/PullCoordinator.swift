import Access
import ChunkCore
import Concurrency
import ControlAPI
import Downloads
import Eviction
import Fetching
import ImageState
import Integrity
import LayerPulls
import LinuxSystem
import Logging
import OCISpec
import Prefetching
import Settings
import Synchronization

/// Ends chunkd's part in a pull for containers.
package struct LeftToContainerd: Error {
    package let plan: PullPlan

    package init(_ plan: PullPlan) { self.plan = plan }
}

/// Pulls and mounts OCI images for containers, as `PullPlan` decides.
@ImageActor
package final class PullCoordinator {
    private let dependencies: ImageDependencies
    private let puller: ImagePuller
    private let opener: ImageOpener
    var settings: AgentSettings.Snapshotter
    /// By repository and manifest: the chain IDs that containerd can have while the layers above are being downloaded.
    private var provided: [String: Set<Digest>] = [:]

    /// Time between two looks for such layers. A pull that is faster opens its image only once.
    private static let lowerLayersInterval: Duration = .seconds(1)

    nonisolated init(_ puller: ImagePuller, _ opener: ImageOpener, _ settings: AgentSettings.Snapshotter) {
        (dependencies, self.puller, self.opener) = (opener.dependencies, puller, opener)
        self.settings = settings
    }

    /// What this node's settings and trust say about a pull. chunkgate is asked each time, since its trust can change.
    package func pullFacts(_ reference: Reference) async -> PullPlan.Facts {
        var facts: PullPlan.Facts = PullPlan.Facts()
        facts.isExcluded = settings.unpackedImages.contains { $0.matches(reference.name) }
        do { facts.trustsIndexer = try await dependencies.gate.counters()[.indexerAuthorities] ?? 0 > 0 } catch {
            facts.obstacle = "\(error)"
        }
        return facts
    }

    package nonisolated func log(_ plan: PullPlan, _ name: String, _ manifest: Digest) {
        if plan.method == .containerd {
            dependencies.reports.note(
                ExplainedPull(layer: nil, method: "containerd", whyNotLazy: plan.reason), of: manifest, name: name)
        } else {
            dependencies.reports.forgetHandover(of: manifest)
        }
        dependencies.logger.info(
            "pull planned",
            metadata: [
                "reference": "\(name)", "manifest": "\(manifest)", "method": "\(plan.method)",
                "reason": "\(plan.reason)",
            ])
    }

    /// The manifest with this digest, from this node or from the repository that the reference names.
    package func document(_ digest: Digest, by reference: Reference) async throws -> RawManifest {
        let origins: [ImageOrigin] = [ImageOrigin(reference: reference, provenAt: 0)]
        if let stored = await puller.loader.stored(digest, origins) { return stored }
        return try await puller.loader.download(digest, from: reference)
    }

    /// Begins the requests that need no config, while the mirror asks the registry for that of a new image.
    /// - Parameter image: by the manifest's digest.
    package func anticipatePull(of image: Reference, manifest bytes: [UInt8]) async {
        guard let digest = image.digest, opener.table.states[digest] == nil, settings.enabled,
            case let document = RawManifest(digest: digest, bytes: bytes, origins: []), document.isOCI,
            !document.isModel, PullPlan(await pullFacts(image)).method != .containerd
        else { return }
        puller.indexes.sources.beginListing(of: image)
        _ = await opener.pulls.callers.sampling(bytes, at: image)
    }

    /// Loads the rest of the image's description, once it is decided that chunkd takes the image.
    /// - Parameter isRestoring: containerd has snapshots of the layers already.
    package func manifest(_ document: RawManifest, by reference: Reference, isRestoring: Bool = false) async throws
        -> ResolvedManifest
    {
        let image = reference.byDigest(document.digest)
        let sampling = isRestoring ? nil : await opener.pulls.callers.sampling(document.bytes, at: image)
        var loader = puller.loader
        loader.mirror = puller.indexes.engine?.localBlobs.withLock { $0 }
        if !isRestoring { loader.onConfigRequest = { [puller] in puller.indexes.sources.beginListing(of: image) } }
        var manifest = try await loader.load(document, sampling: sampling)
        manifest.request.replaysTrace = opener.replayer.isEnabled
        manifest.request.isFromContainerd = true
        opener.hydrator.noteRequestedForContainers(document.digest)
        return manifest.adding([ImageOrigin(reference: reference, provenAt: 0)])
    }

    /// Provides an OCI image, or throws `LeftToContainerd`.
    package func openForContainers(_ manifest: ResolvedManifest, name: String, _ facts: PullPlan.Facts) async throws {
        do {
            try await opener.locks.holding(manifest.digest) { try await self.pullAndMount(manifest, name: name, facts) }
        } catch {
            await forgetDocuments(of: manifest.digest)
            throw error
        }
    }

    /// The download runs without the image's lock, so that a slow repository does not delay a pull from another one.
    private func pullAndMount(_ manifest: ResolvedManifest, name: String, _ known: PullPlan.Facts) async throws {
        if let obstacle = manifest.platformObstacle {
            var facts = known
            facts.obstacle = obstacle
            throw LeftToContainerd(PullPlan(facts))
        }
        // Layers that reach the node count as known to other images, even if this pull is refused afterwards.
        if !manifest.missingLayers.isEmpty { try await opener.access.admitDownload(of: manifest) }
        try await puller.space.keepingLayers(of: manifest) {
            let indexed: ResolvedManifest = await puller.indexes.indexed(manifest)
            var facts: PullPlan.Facts = known
            facts.missingLayers = indexed.missingLayers.count
            facts.obstacle = facts.obstacle ?? indexed.deviceLimitObstacle
            if opener.table.states[manifest.digest] != nil,
                opener.table.hides(manifest.digest, from: manifest.request.reference.name)
            {
                facts.obstacle = "this node retains it as a private image of another repository"
            }
            let plan: PullPlan = PullPlan(facts)
            guard plan.method != .containerd else { throw LeftToContainerd(plan) }
            // The pull may have ended between two requests.
            if !opener.table.isMounted(manifest.digest) { log(plan, name, manifest.digest) }
            let pulled: ResolvedManifest
            do { pulled = try await download(indexed, name: name) } catch let error as AgentError
                where error.code == .incomplete
            {
                // containerd has removed the lower layers of a pull that was cancelled, and this is its retry.
                pulled = try await download(await puller.loader.located(indexed), name: name)
            }
            try Task.checkCancellation()
            try await opener.mount(pulled: pulled, name: name)
        }
    }

    /// Whether containerd can have a layer of an image whose download is still running.
    package func provides(_ chain: Digest, of manifest: ResolvedManifest) -> Bool {
        provided[Self.key(manifest)]?.contains(chain) == true && opener.table.isMounted(manifest.digest)
    }

    private static func key(_ manifest: ResolvedManifest) -> String { "\(manifest.reference.name)@\(manifest.digest)" }

    /// Downloads the missing layers, and meanwhile provides those below them: containerd makes every other image with
    /// such a layer wait until this pull has it.
    private func download(_ manifest: ResolvedManifest, name: String) async throws -> ResolvedManifest {
        guard let first: Int = manifest.request.inheritedLayers, !manifest.missingLayers.isEmpty else {
            return try await puller.download(manifest) { _, _ in }
        }
        let missing: Monitor<Set<Digest>> = Monitor(Set(manifest.missingLayers.map(\.diffID)))
        let provider: Task<Void, any Error> = Task {
            var end: Int = first
            while true {
                try await Task.sleep(for: Self.lowerLayersInterval)
                let absent: Set<Digest> = missing.withLock { $0 }
                guard let next = manifest.allLayers[first...].firstIndex(where: { absent.contains($0.diffID) }),
                    next > end
                else { continue }
                // Its own task, since an image must not be left half open. After an error the whole image reports it.
                try await Task { try await provide(first..<next, of: manifest, name: name) }.value
                end = next
            }
        }
        let result: Result<ResolvedManifest, any Error>
        do {
            result = .success(
                try await puller.download(
                    manifest, onArrived: { layer in _ = missing.withLock { $0.remove(layer.diffID) } },
                    progress: { _, _ in }))
        } catch { result = .failure(error) }
        provider.cancel()
        _ = await provider.result
        provided[Self.key(manifest)] = nil
        return try result.get()
    }

    private func provide(_ layers: Range<Int>, of manifest: ResolvedManifest, name: String) async throws {
        let lower: ResolvedManifest = await puller.loader.located(manifest).forContainers(layers)
        guard lower.missingLayers.isEmpty else { return }
        try await opener.mount(pulled: lower, name: name)
        provided[Self.key(manifest), default: []].formUnion(manifest.image.chains[layers])
    }

    /// Removes the documents of an image that containerd unpacks.
    private func forgetDocuments(of manifest: Digest) async {
        await opener.table.readListings(dependencies)
        let listing: ManifestListing? = await dependencies.disk.run { [content = dependencies.content] in
            content.listing(of: manifest)
        }
        // Another request may be fetching the image.
        guard opener.table.isComplete, opener.table.states[manifest] == nil, !opener.locks.isBusy(manifest),
            opener.locks.held[manifest] == nil
        else { return }
        // Checkpoints stay with the layers that have arrived, for the next attempt.
        let configs: [ManifestListing.Item] = (listing?.files ?? []).filter { item in
            if case .config = item { !opener.table.states.has(.listed(item)) } else { false }
        }
        await dependencies.disk.run { [content = dependencies.content] in
            content.removeFiles(of: manifest, unshared: configs)
        }
    }
}

extension ResolvedManifest {
    /// The manifest with the layers that a request of chunksnap names.
    package func with(layersOf request: ContainerPullRequest) throws(AgentError) -> ResolvedManifest {
        guard request.fromChain != nil || request.chain != nil else { return self }
        let chains: [Digest] = image.chains
        let first: Int? = request.fromChain.map(chains.firstIndex) ?? 0
        let last: Int? = request.chain.map(chains.firstIndex) ?? chains.count - 1
        guard let first, let last, first <= last else {
            let named: [String] = [request.fromChain, request.chain].compactMap { $0?.description }
            throw AgentError(.notFound, "image \(digest) has no layers \(named.joined(separator: " to "))")
        }
        return forContainers(first..<last + 1)
    }
}
