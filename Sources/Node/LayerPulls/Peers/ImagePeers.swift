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
    private let exchange: MetadataExchange?

    package init(
        dependencies: ImageDependencies, policy: SharingPolicy, copies: LayerCopies?, exchange: MetadataExchange?
    ) {
        self.dependencies = dependencies
        self.policy = policy
        self.copies = copies
        self.exchange = exchange
    }

    /// Tells peers that this node is interested in the image, and learns which others are, before any part is fetched.
    package func join(_ manifest: ResolvedManifest, isMounting: Bool) async {
        let keys: ImageKeys = dependencies.keys
        guard let cluster = dependencies.cluster, let key: ImageKey = await keys.key(ofOpen: manifest) else { return }
        if await !keys.isOnNode(manifest.digest) { await exchange?.claim(manifest.digest, for: key) }
        await keys.keep(key, of: manifest)
        let reportKey = ManifestKey(manifest: manifest.image.whole?.manifest ?? manifest.bytes)
        let identity = ImageIdentity(
            manifest.digest, from: manifest.reference.name, key: key == .publicImage ? nil : reportKey)
        await cluster.images.join(
            manifest.digest, from: manifest.reference.name, blobs: manifest.keys, digests: manifest.image.sharedParts,
            key: key.wireKey, names: (key, identity), fileKeys: manifest.fileKeys,
            layers: await copies?.announce(manifest) ?? [], isMounting: isMounting)
        exchange?.endClaim(of: manifest.digest)
    }

    /// The manifest with the decision and the key that `join` needs, which may take requests to its repository.
    package func deciding(_ manifest: ResolvedManifest) async -> ResolvedManifest {
        guard dependencies.cluster != nil else { return manifest }
        var decided: ResolvedManifest = await dependencies.keys.keyed(manifest)
        decided.sharing.updateValue(await sharing(of: decided), forKey: manifest.reference.name)
        return decided
    }

    /// Nil when the image is not shared with peers. The repository that decides is `origin`, or else its best one.
    package func sharing(of manifest: ResolvedManifest, at origin: Reference? = nil) async -> SharingPolicy.Sharing? {
        await dependencies.keys.sharing(of: manifest, at: origin)
    }
}
