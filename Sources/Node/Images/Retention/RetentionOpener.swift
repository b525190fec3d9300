import Access
import Catalogue
import ChunkCore
import Cluster
import Eviction
import FetchScheduling
import Fetching
import ImageState
import LayerPulls
import LinuxSystem
import OCISpec
import RegistryClient
import Synchronization

/// Opens an offered image without its data: docs/internals/formats/holders.md, "Access".
@ImageActor
struct RetentionOpener {
    let opener: ImageOpener

    private var allowsPrivateImages: Bool { opener.dependencies.cluster?.retention.lacksHolderRole == false }

    static var privateImage: RegistryError { RegistryError(.unauthorized, "private images need the holder role") }

    /// Whether an open image must stay out of offers and inventories.
    func isWithheld(_ image: Digest) -> Bool {
        !allowsPrivateImages && opener.dependencies.cluster?.images.isPrivate(image) == true
    }

    /// The manifest, as its registry gives it to this node's own credentials.
    func resolve(_ offer: RetentionOffer) async throws -> ResolvedManifest {
        let reference = try Reference(offer.reference)
        var loader: ManifestLoader = opener.resolver.loader
        loader.requester = Requester(nodeFor: reference)
        var manifest: ResolvedManifest = try await loader.fetchManifest(reference)
        guard manifest.digest == offer.manifest else {
            throw RegistryError(.notFound, "\(offer.reference) is another image")
        }
        let isPrivate: Bool = try await decidePrivacy(of: manifest, isOfferedAsPublic: offer.isPublic == true)
        if isPrivate, !allowsPrivateImages { throw Self.privateImage }
        if isPrivate { try await opener.resolver.proveDownload(of: manifest) }
        manifest.request.priority = .preheat
        manifest.request.isRetention = true
        manifest.request.provenFiles = Monitor([:])
        return manifest
    }

    /// Peers find an image only under the visibility that they give it. An open image keeps the one that it has.
    private func decidePrivacy(of manifest: ResolvedManifest, isOfferedAsPublic: Bool) async throws -> Bool {
        let image: Reference = manifest.reference.byDigest(manifest.digest)
        guard isOfferedAsPublic, !image.isHub, opener.peers.policy.policy(of: image.name) == .byCredentials,
            opener.dependencies.cluster?.images.isPrivate(manifest.digest) == false,
            let visibility: ImageVisibility = opener.dependencies.registry.visibility
        else { return await opener.peers.sharing(of: manifest)?.key != nil }
        visibility.offeredAsPublic.withLock { $0[manifest.digest] = image.name }
        if await opener.peers.sharing(of: manifest)?.key == nil { return false }
        guard await visibility.verdict(on: image) == .restricted else {
            throw RegistryError(.unreachable, "\(image.registry) does not answer requests without credentials")
        }
        return true
    }

    /// - Parameter willShare: gets its blobs before peers can ask for them.
    func open(_ manifest: ResolvedManifest, name: String, willShare: ([BlobKey]) -> Void) async throws {
        try await opener.space.keepingLayers(of: manifest) {
            let pulled: ResolvedManifest = try await opener.pull(await opener.resolver.loader.located(manifest))
            let foreign: Set<BlobKey> = opener.access.stored.foreignBlobs(of: pulled)
            if !foreign.isEmpty { _ = try await opener.challenge(pulled, only: foreign) }
            willShare(pulled.keys)
            // The node may have pulled it meanwhile. A pull for containers would go with its snapshots.
            if opener.table.states[manifest.digest]?.info.isPartial != false {
                _ = try await opener.open(pulled, name: name, mount: false)
            }
        }
    }

    nonisolated static func reason(for error: any Error) -> RetentionProgress.Reason {
        if error is PullRequest.NotLazy { return .noIndex }
        return switch (error as? RegistryError)?.code {
        case .unauthorized?, .notFound?, .credentials?, .digestMismatch?: .unauthorized
        default: .unavailable
        }
    }
}
