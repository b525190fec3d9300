import Access
import Catalogue
import ChunkCore
import Cluster
import FetchScheduling
import Fetching
import Gossip
import ImageState
import LayerPulls
import LinuxSystem
import OCISpec
import RegistryClient
import Synchronization

/// Decides whether a holder may keep an offered image, and gets its manifest: docs/internals/access.md, "Holders".
@ImageActor
struct RetentionOpener {
    let opener: ImageOpener
    /// Nil without `cluster.trustHolders`.
    let entruster: ImageEntruster?

    private var registry: RegistryClient { opener.dependencies.registry }
    private var allowsPrivateImages: Bool { opener.dependencies.cluster?.retention.lacksHolderRole == false }

    static var privateImage: RegistryError { RegistryError(.unauthorized, "private images need the holder role") }

    /// Whether an open image must stay out of offers and inventories.
    func isWithheld(_ image: Digest) -> Bool {
        !allowsPrivateImages && opener.dependencies.cluster?.images.isPrivate(image) == true
    }

    /// A private image, as the first of these nodes describes it. Nil if none does, or the registry must decide.
    /// - Parameter stored: what this node has of the image, which it can describe itself.
    func entrusted(_ offer: RetentionOffer, by nodes: [NodeName], stored: Digest) async throws -> Share? {
        let image: Reference = try Reference(offer.reference).byDigest(offer.manifest)
        guard let entruster, allowsPrivateImages,
            [.byCredentials, .keyed].contains(opener.peers.policy.policy(of: image.name)),
            opener.dependencies.cluster?.images.isPublic(offer.manifest) == false
        else { return nil }
        // Whatever peers lack is requested without credentials, which a member must not be able to borrow.
        let requester = Requester(RequestCredentials(isExclusive: true), for: image)
        for node in nodes {
            let isOwn: Bool = node == entruster.peers.own.name
            guard
                let found = isOwn
                    ? await entruster.description(of: stored) : await entruster.fetch(offer.manifest, from: node),
                var manifest = tolerating(
                    "cannot use a peer's description of an image", { try found.resolved(as: image, for: requester) })
            else { continue }
            manifest.sharing[image.name] = await opener.peers.policy.sharing(of: image.name, manifest: manifest.bytes) {
                false
            }
            manifest.key = found.key.map(ImageKey.derived) ?? .random()
            manifest.request.priority = .preheat
            manifest.request.searchesRepositories = false
            // `MetadataSweeper` finds the files of an image that is never opened by its manifest.
            try await opener.dependencies.store(.manifest, manifest.digest, manifest.bytes)
            return Share(manifest: manifest, evidence: .member(found))
        }
        return nil
    }

    /// Whether the registry serves an image to anyone, although a member has described it as private.
    func turnsOutPublic(_ offer: RetentionOffer) async throws -> Bool {
        let image: Reference = try Reference(offer.reference).byDigest(offer.manifest)
        if !image.isInRegistry {
            _ = try await resolve(offer)
            return await registry.isAnonymous(image)
        }
        let stored: ResolvedManifest = try await opener.resolver.storedManifest(offer.manifest)
        let file: Descriptor? = stored.isModel ? stored.document.layers.max { $0.size < $1.size } : nil
        guard await registry.anonymous(at: image.registry).consent(to: image, file: file) == .given else {
            return false
        }
        await registry.visibility?.note(.anonymous, on: image)
        return true
    }

    /// The manifest, as its registry gives it to this node's own credentials.
    func resolve(_ offer: RetentionOffer) async throws -> ResolvedManifest {
        let reference = try Reference(offer.reference)
        var loader: ManifestLoader = opener.resolver.loader
        loader.requester = Requester(nodeFor: reference)
        // This precedes the loader, which samples an image that it takes for private.
        let mayBePublic: Bool = offer.isPublic == true && notePublicOffer(of: reference.byDigest(offer.manifest))
        var manifest: ResolvedManifest = try await loader.fetchManifest(reference)
        guard manifest.digest == offer.manifest else {
            throw RegistryError(.notFound, "\(offer.reference) is another image")
        }
        let isPrivate: Bool = try await decidePrivacy(of: manifest, mayBePublic: mayBePublic)
        if isPrivate, !allowsPrivateImages { throw Self.privateImage }
        if isPrivate { try await opener.resolver.proveDownload(of: manifest) }
        manifest.request.priority = .preheat
        manifest.request.provenFiles = Monitor([:])
        return manifest
    }

    /// Peers find an image only under the visibility that they give it. An open image keeps the one that it has.
    private func notePublicOffer(of image: Reference) -> Bool {
        guard image.isInRegistry, opener.peers.policy.policy(of: image.name) == .byCredentials,
            let digest: Digest = image.digest, opener.dependencies.cluster?.images.isPrivate(digest) == false,
            let visibility: ImageVisibility = registry.visibility
        else { return false }
        visibility.offeredAsPublic.withLock { $0[digest] = image.name }
        return true
    }

    private func decidePrivacy(of manifest: ResolvedManifest, mayBePublic: Bool) async throws -> Bool {
        guard await opener.peers.sharing(of: manifest)?.isPublic == false else { return false }
        let image: Reference = manifest.reference.byDigest(manifest.digest)
        if mayBePublic, await registry.visibility?.verdict(on: image) != .restricted {
            throw RegistryError(.unreachable, "\(image.registry) does not answer requests without credentials")
        }
        return true
    }

    nonisolated static func reason(for error: any Error) -> RetentionProgress.Reason {
        if error is PullRequest.NotLazy { return .noIndex }
        return switch (error as? RegistryError)?.code {
        case .unauthorized?, .notFound?, .credentials?, .digestMismatch?: .unauthorized
        default: .unavailable
        }
    }
}
