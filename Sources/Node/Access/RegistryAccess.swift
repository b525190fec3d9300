import Catalogue
import ChunkCore
import Fetching
import ImageState
import OCISpec
import RegistryClient

/// Checks that some host of the registry grants a layer, before chunkd provides an image for containers.
///
/// The manifest may have come from containerd's request or from another mirror, and all else from peers. So nothing else
/// shows that the pull would succeed without chunkd, or that the agent can read the rest of the image.
@ImageActor
struct RegistryAccess {
    let dependencies: ImageDependencies
    let table: ImageTable
    let prover: Prover

    /// Throws unless the pull's own credentials get a layer. Otherwise a manifest from a mirror that serves anyone would
    /// open a private image, through peers or with another tenant's credentials.
    func checkCaller(_ client: RegistryClient?, of manifest: ResolvedManifest) async throws {
        guard let client,
            let layer = manifest.document.layers.dropFirst(manifest.request.inheritedLayers ?? 0).max(by: {
                $0.size < $1.size
            })
        else { return }
        try await prover.prove(.grant(layer, to: client), at: manifest.request.reference)
    }

    /// Throws if the pull would leave an incomplete layer of a private image that no host gives the agent.
    func checkAgent(_ manifest: ResolvedManifest) async throws {
        let image: Reference = manifest.request.reference
        let registry: RegistryClient = dependencies.registry
        guard let layer = await largestIncompleteLayer(of: manifest), await !registry.isAnonymous(image) else { return }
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
