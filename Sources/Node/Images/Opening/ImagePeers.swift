import Cluster
import Integrity
import OCISpec
import RegistryClient

/// Decides whether and under which key an image is shared with peers.
struct ImagePeers: Sendable {
    let parts: ImageDependencies
    let policy: SharingPolicy

    /// Tells peers that this node is interested in the image, and learns which others are, before any part is fetched.
    func join(_ manifest: ImageManifest, isMounting: Bool) async {
        guard let cluster = parts.cluster, let sharing = await sharing(of: manifest) else { return }
        await cluster.images.join(
            manifest.digest, blobs: manifest.keys, digests: manifest.sharedParts, key: sharing.key,
            isMounting: isMounting)
    }

    struct SharingKey {
        /// The key for the image's names among peers; nil for a public image.
        let key: ManifestKey?
    }

    /// Nil when the image is not shared with peers.
    func sharing(of manifest: ImageManifest) async -> SharingKey? {
        let isPublic: Bool
        switch policy.policy(of: manifest.reference.name) {
        case .none: return nil
        case .publicImage: isPublic = true
        case .manifest: isPublic = false
        case .byCredentials: isPublic = await parts.registry.isAnonymous(manifest.reference)
        }
        return SharingKey(key: isPublic ? nil : ManifestKey(manifest: manifest.bytes))
    }
}
