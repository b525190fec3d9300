import Cluster
import ImageState
import Integrity
import OCISpec
import RegistryClient

/// Decides whether and under which key an image is shared with peers.
package struct ImagePeers: Sendable {
    package let dependencies: ImageDependencies
    package let policy: SharingPolicy
    /// Nil without peers.
    package var copies: LayerCopies?

    package init(dependencies: ImageDependencies, policy: SharingPolicy, copies: LayerCopies? = nil) {
        self.dependencies = dependencies
        self.policy = policy
        self.copies = copies
    }

    /// Tells peers that this node is interested in the image, and learns which others are, before any part is fetched.
    package func join(_ manifest: ResolvedManifest, isMounting: Bool) async {
        guard let cluster = dependencies.cluster, let sharing = await sharing(of: manifest) else { return }
        await cluster.images.join(
            manifest.digest, from: manifest.reference.name, blobs: manifest.keys, digests: manifest.image.sharedParts,
            key: sharing.key, fileKeys: manifest.fileKeys, layers: await copies?.announce(manifest) ?? [],
            isMounting: isMounting)
    }

    /// The manifest with the decision that `join` needs, which may take a request to its repository.
    package func deciding(_ manifest: ResolvedManifest) async -> ResolvedManifest {
        guard dependencies.cluster != nil else { return manifest }
        var decided: ResolvedManifest = manifest
        decided.sharing.updateValue(await sharing(of: manifest), forKey: manifest.reference.name)
        return decided
    }

    /// Nil when the image is not shared with peers. The repository that decides is `origin`, or else its best one.
    package func sharing(of manifest: ResolvedManifest, at origin: Reference? = nil) async -> SharingPolicy.SharingKey?
    {
        // Visibility is recorded per image, and origins from the catalogue have no digest.
        let reference: Reference = (origin ?? manifest.reference).byDigest(manifest.digest)
        if let decided = manifest.sharing[reference.name] { return decided }
        // Peers know the layers of a subset as those of the whole image.
        return await policy.sharing(of: reference.name, manifest: manifest.image.whole?.manifest ?? manifest.bytes) {
            await dependencies.registry.isAnonymous(reference, model: manifest.isModel ? manifest.document : nil)
        }
    }
}
