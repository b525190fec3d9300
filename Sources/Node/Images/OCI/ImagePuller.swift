import AgentTelemetry
import Cluster
import ControlAPI
import Fetching
import Logging
import OCISpec
import Synchronization
import Telemetry

/// Gives the gate the layers of an OCI image that it does not have.
@ImageActor
struct ImagePuller {
    let parts: ImageDependencies
    let loader: ManifestLoader
    let indexes: LazyIndexLoader
    let puller: LayerPuller
    let space: SpaceManager
    let peers: ImagePeers
    /// Nil without peers.
    let exchange: LayerExchange?
    /// Nil unless the cluster's indexer receives layers from nodes.
    let offers: IndexOffers?

    /// The manifest with all its layers. Those with a trusted lazy index are fetched when they are read, all others now.
    func pull(_ manifest: ImageManifest, progress: @escaping PullProgress) async throws -> ImageManifest {
        if manifest.missingLayers.isEmpty { return manifest }
        return try await space.keepingLayers(of: manifest) {
            let indexed: ImageManifest = await indexes.indexed(manifest)
            return indexed.missingLayers.isEmpty ? indexed : try await download(indexed, progress: progress)
        }
    }

    /// Downloads the missing tar layers in full. The caller protects the image's layers.
    func download(_ manifest: ImageManifest, progress: @escaping PullProgress) async throws -> ImageManifest {
        try manifest.checkDeviceLimit()
        var missing = manifest.missingArchives
        guard !missing.isEmpty else { return manifest }
        // When room is made, the gate spares layers that were asked for.
        for layer in manifest.layers where !layer.isFile && !missing.contains(where: { $0.archive == layer.archive }) {
            if try await parts.gate.beginLayer(layer.archive) { missing.append(layer) }
        }
        let total = missing.reduce(0) { $0 + $1.descriptor.size }
        let done: Atomic<UInt64> = Atomic(0)
        progress(0, total)
        let download: UInt64 = await space.beginDownload(of: missing, isShared: exchange != nil)
        defer { space.downloads.end(download) }
        let origins: [PieceSource] = manifest.origins.map {
            puller.source($0.reference, for: manifest, peers: parts.cluster)
        }
        let shared: SharedPull? = await share(manifest, missing)
        defer { shared?.end() }
        try await space.inGate { [missing] in
            done.store(0, ordering: .relaxed)
            try await puller.pull(missing, of: origins, with: shared) { [downloads = space.downloads] in
                let sum: UInt64 = min(total, done.add($0, ordering: .relaxed).newValue)
                downloads.note(download, done: sum, of: total)
                progress(sum, total)
            }
        }
        space.duplicates.notePulled(missing.map(\.archive))
        let pulled = await loader.located(manifest)
        guard pulled.missingArchives.isEmpty else {
            throw AgentError(.incomplete, "layers of image \(manifest.digest) were removed in the meantime: try again")
        }
        parts.metrics.layers["pulled"].increment(by: UInt64(missing.count))
        parts.logger.info(
            "layers pulled",
            metadata: ["manifest": "\(manifest.digest)", "layers": "\(missing.count)", "bytes": "\(total)"])
        // A model is offered once it is open, since its files are uploaded from the gate.
        if !pulled.isModel { await offerToIndexer(pulled) }
        return pulled
    }

    func offerToIndexer(_ manifest: ImageManifest) async {
        if let offers, await peers.sharing(of: manifest) != nil { offers.begin(manifest) }
    }

    /// Finds peers that pull the image too. Nil when the registry alone gives its layers.
    private func share(_ manifest: ImageManifest, _ missing: [OrdinaryImage.Layer]) async -> SharedPull? {
        guard let exchange, let sharing = await peers.sharing(of: manifest) else { return nil }
        return await exchange.join(
            manifest.digest, manifest.allLayers.filter { !$0.isFile }.map(\.descriptor),
            missing: missing.map(\.descriptor.digest),
            from: puller.source(manifest.reference, for: nil, peers: parts.cluster), key: sharing.key)
    }
}
