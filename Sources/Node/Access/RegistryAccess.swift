import Catalogue
import ChunkCore
import Concurrency
import Fetching
import ImageState
import LinuxSystem
import OCISpec
import RegistryClient

/// Checks that a pod's pull of a private image would succeed without chunkd, and that the agent can read the rest of it.
@ImageActor
struct RegistryAccess {
    private nonisolated static let grantsAtOnce: Int = 8

    let dependencies: ImageDependencies
    let table: ImageTable
    let prover: Prover

    /// Throws unless the pull's own credentials get every layer that containerd would download. Otherwise the agent would
    /// get it with the stored credentials of another tenant, or has it as a holder. The samples show that as a rule.
    func requireLayers(of manifest: ResolvedManifest) async throws {
        guard let sampling: Sampling = manifest.sampling, case .pull = sampling.reader.role else { return }
        let shown: Set<Digest> = await Set(sampling.samples.keys).union(sampling.granted.withLock { $0 })
        var blobs: [Descriptor] = ImageKeys.sampled(in: manifest.document)
        if case .oci = manifest.content {
            let usable: Set<Digest> = dependencies.keys.usableLayers()
            blobs = LayerAccess.claims(of: manifest).map(\.layer).filter { !usable.contains($0.diffID) }.map(
                \.descriptor)
        }
        blobs.removeAll { shown.contains($0.digest) || sampling.recordedKey(of: $0.digest) != nil }
        _ = try await blobs.concurrentMap(width: Self.grantsAtOnce) { [prover] blob in
            try await prover.prove(.grant(blob, to: sampling.reader.client), at: manifest.request.reference)
            sampling.granted.withLock { _ = $0.insert(blob.digest) }
        }
    }

    /// Throws if the pull would leave an incomplete layer of a private image that no host gives the agent.
    func requireReadable(_ manifest: ResolvedManifest) async throws {
        let image: Reference = manifest.request.reference
        var registry: RegistryClient = dependencies.registry
        guard let sampling: Sampling = manifest.sampling, let layer = await largestIncompleteLayer(of: manifest) else {
            return
        }
        if sampling.recordedKey(of: layer.digest) != nil { return }
        if case .pull(isKept: true) = sampling.reader.role, await sampling.samples[layer.digest] != nil { return }
        // The credentials of other pulls may be revoked at any time.
        if case .pull(isKept: false) = sampling.reader.role {
            registry = registry.acting(for: Requester(nodeFor: image))
        }
        do { try await prover.prove(.grant(layer, to: registry), at: image) } catch let error as RegistryError
            where error.isOutage && !registry.hasMirrors(image.registry)
        {
            // The registry has served the manifest, and has refused nothing. Reads wait through an outage.
        }
    }

    private func largestIncompleteLayer(of manifest: ResolvedManifest) async -> Descriptor? {
        // containerd uses its snapshots of the lowest layers in any case.
        let inherited = Set(manifest.allLayers.prefix(manifest.request.inheritedLayers ?? 0).map(\.diffID))
        let incomplete = Set(await dependencies.fetchQueue.incompleteLayers())
        return zip(manifest.devices.map(\.layer), manifest.keys).filter { layer, key in
            let isDownloaded: Bool = manifest.fullReasons[layer.diffID] != nil
            let isComplete: Bool = !table.states.images(with: key).isEmpty && !incomplete.contains(key)
            return !inherited.contains(layer.diffID) && !isDownloaded && !isComplete
        }.map(\.0.descriptor).max { $0.size < $1.size }
    }
}
