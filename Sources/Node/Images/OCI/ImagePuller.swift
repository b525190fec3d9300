import Access
import AgentTelemetry
import Catalogue
import ChunkCore
import Cluster
import Concurrency
import ControlAPI
import Downloads
import Eviction
import FetchScheduling
import Fetching
import ImageState
import LayerPulls
import Logging
import OCISpec
import RegistryClient
import Synchronization
import Telemetry

/// Gives the gate the layers of an OCI image that it does not have.
@ImageActor
struct ImagePuller {
    let dependencies: ImageDependencies
    let loader: ManifestLoader
    let indexes: LazyIndexLoader
    let puller: LayerPuller
    let space: SpaceManager
    let peers: ImagePeers
    let spools: SpoolTable
    /// Nil unless the cluster's indexer receives layers from nodes.
    let offers: IndexOffers?
    let table: ImageTable
    let earlier: EarlierBuilds
    let access: LayerAccess
    /// After an upgrade, the keys of all stored layers are derived.
    let backgroundSemaphore = KeyedSemaphore(each: 2, all: 4)

    /// The manifest with all its layers. Those with a trusted lazy index are fetched when they are read, all others now.
    func pull(_ manifest: ResolvedManifest, progress: @escaping PullProgress) async throws -> ResolvedManifest {
        if manifest.missingLayers.isEmpty { return manifest }
        return try await space.keepingLayers(of: manifest) {
            let indexed: ResolvedManifest = await indexes.indexed(manifest)
            return indexed.missingLayers.isEmpty ? indexed : try await download(indexed, progress: progress)
        }
    }

    /// Downloads the missing tar layers in full. The caller protects the image's layers.
    /// - Parameter onArrived: called for each layer once the gate has it.
    func download(
        _ manifest: ResolvedManifest, onArrived: @escaping @Sendable (OCIImage.Layer) -> Void = { _ in },
        progress: @escaping PullProgress
    ) async throws -> ResolvedManifest {
        try manifest.checkDeviceLimit()
        var missing = manifest.missingDiffIDs
        guard !missing.isEmpty else { return manifest }
        // When room is made, the gate spares layers that were asked for.
        for layer in manifest.layers where !layer.isFile && !missing.contains(where: { $0.diffID == layer.diffID }) {
            if try await !puller.keep(layer.diffID) { missing.append(layer) }
        }
        let total = missing.reduce(0) { $0 + $1.descriptor.size }
        let done: Atomic<UInt64> = Atomic(0)
        progress(0, total)
        let unshared: UnsharedReason? = await reasonNotToShare(missing, of: manifest)
        let keepsPieces: Bool = unshared != .policy && spools.keepsPieces(of: missing.map(\.descriptor))
        let download: UInt64 = await space.beginDownload(
            of: missing, isShared: keepsPieces, isPreheat: manifest.request.isPreheat)
        defer { space.downloads.end(download) }
        let origins: [PieceSource] = manifest.origins.map {
            puller.source($0.reference, for: manifest, peers: dependencies.cluster)
        }
        let pieces: [Digest: LayerSpool] = unshared == .policy ? [:] : await join(missing, of: manifest)
        defer { for spool in pieces.values { spool.end() } }
        let uploads = Task { if keepsPieces, !manifest.isModel { try await offers?.follow(pieces, of: manifest) } }
        defer { uploads.cancel() }
        var routes = DownloadContext(pieces: pieces, copies: manifest.peerCopies)
        routes.onArrived = onArrived
        routes.lookForIndex = { [indexes] in await indexes.replaceDownload(of: $0, in: manifest) }
        routes.proofLimit = { try await access.proofLimit(of: $0, in: await loader.located(manifest)) }
        if !manifest.peerCopies.isEmpty, await earlier.exist(for: manifest) {
            routes.deltas = { [earlier] index, headers in
                await earlier.plan(
                    index, in: manifest.request.reference.name, besides: Set(manifest.allLayers.map(\.diffID))
                ) {
                    headers
                }
            }
        }
        routes.onWritten = { layer, origin, plan in
            let isRebuilt: Bool = plan.isRebuilding
            let reason: UnsharedReason? =
                unshared ?? (pieces[layer.descriptor.digest]?.isLost == false ? nil : .noSpace)
            report(layer, of: manifest, plan, unshared: isRebuilt ? nil : reason)
            // A copy was found under the key of the requested repository.
            await peers.copies?.keys.noteObtained(
                layer, from: isRebuilt ? manifest.request.reference : origin, in: manifest)
        }
        try await space.inGate { [missing, routes] in
            done.store(0, ordering: .relaxed)
            try await puller.pull(missing, of: origins, with: routes) { [downloads = space.downloads] in
                let sum: UInt64 = min(total, done.add($0, ordering: .relaxed).newValue)
                downloads.note(download, done: sum, of: total)
                progress(sum, total)
            }
        }
        // This pull or another one may have turned a download lazy.
        let whole: [Digest] = missing.map(\.diffID).filter { puller.layers.isWritten($0) }
        space.duplicates.notePulled(whole)
        var pulled = await loader.located(manifest)
        // `RegistryAccess` takes a layer with a reason for complete, and does not check that the agent can read it.
        for layer in missing where !whole.contains(layer.diffID) { pulled.fullReasons[layer.diffID] = nil }
        guard pulled.missingDiffIDs.isEmpty else {
            throw AgentError(.incomplete, "layers of image \(manifest.digest) were removed in the meantime: try again")
        }
        dependencies.metrics.layers["pulled"].increment(by: UInt64(whole.count))
        dependencies.logger.info(
            "layers pulled",
            metadata: [
                "manifest": "\(manifest.digest)", "layers": "\(missing.count)", "bytes": "\(total)",
                "turnedLazy": "\(missing.count - whole.count)",
            ])
        // A model is offered once it is open, since its files are uploaded from the gate.
        if !pulled.isModel { await offerToIndexer(pulled) }
        return pulled
    }

    func offerToIndexer(_ manifest: ResolvedManifest) async {
        // A holder would have to download what the indexer asks for.
        if table.retained.contains(manifest.digest) { return }
        if let offers, await peers.sharing(of: manifest) != nil {
            offers.begin(await dependencies.keys.keyed(manifest))
        }
    }

    /// Shares the layers of an open image whose keys were not known, and has those indexed that have no attestation.
    func shareLayers(of manifest: ResolvedManifest) async {
        guard let copies = peers.copies, copies.keys.applies(to: manifest) else { return }
        _ = try? await backgroundSemaphore.run(manifest.request.reference.name) { @Sendable in
            guard await table.states[manifest.digest] != nil else { return }
            let unclaimed = await Migrations.unclaimedLayers(of: manifest, in: table)
            guard await copies.keys.complete(manifest, unclaimed: unclaimed) else { return }
            dependencies.cluster?.images.add(await copies.announce(manifest), to: manifest.digest)
            await Migrations.copyAttestations(of: manifest.digest, from: indexes.sources.exchange, to: copies)
        }
        await offers?.begin(layersOf: manifest, copies)
    }

    private nonisolated func report(
        _ layer: OCIImage.Layer, of manifest: ResolvedManifest, _ plan: LayerPlan, unshared: UnsharedReason?
    ) {
        let reason: FullPullReason = manifest.fullReasons[layer.diffID] ?? .noIndex
        dependencies.metrics.fullLayers[reason.rawValue].increment()
        if let unshared { dependencies.metrics.unsharedLayers[unshared.rawValue].increment() }
        var pull = ExplainedPull(
            layer: layer.diffID, method: plan.isRebuilding ? "peers" : "download", whyNotLazy: reason.rawValue,
            whyNotShared: unshared?.rawValue)
        pull.routes = plan.explained(repositories: manifest.origins.map(\.reference.name))
        dependencies.reports.note(pull, of: manifest.digest)
    }

    /// Why peers are not asked for these layers, or only those with the same image; nil if all are.
    private func reasonNotToShare(_ layers: [OCIImage.Layer], of manifest: ResolvedManifest) async -> UnsharedReason? {
        guard dependencies.cluster != nil else { return .noPeers }
        guard await peers.sharing(of: manifest) != nil else { return .policy }
        let reason: UnsharedReason? = spools.reasonNotToShare(layers.map(\.descriptor))
        let isKeyed: Bool = !manifest.isModel && peers.copies?.keys.applies(to: manifest) == false
        return isKeyed && reason != .noPeers ? .keyed : reason
    }

    /// Begins to use the layers' spools, and finds the peers that pull the same layers.
    private func join(_ layers: [OCIImage.Layer], of manifest: ResolvedManifest) async -> [Digest: LayerSpool] {
        // Sampled keys are those of the requested repository.
        let areSampled: Bool = layers.allSatisfy { manifest.layerKeys[$0.pair] != nil }
        let origin: Reference = areSampled ? manifest.request.reference : manifest.reference
        let secret = LayerKey.ManifestSecret(host: origin.registry, manifest: manifest.bytes)
        let image: ImageKey = await dependencies.keys.keyed(manifest).key ?? .random()
        let named: [(blob: Descriptor, key: LayerKey)] = layers.map {
            let blob: Digest = $0.descriptor.digest
            return ($0.descriptor, manifest.layerKeys[$0.pair] ?? image.key(of: blob) ?? secret.key(of: blob))
        }
        return await spools.join(named, from: puller.source(origin, for: nil, peers: dependencies.cluster))
    }
}
