import ChunkCore
import Cluster
import HTTPServing
import OCISpec
import RegistryClient

/// Where the mirror gets an image's documents while its registry is unavailable.
package struct MirrorOutages: Sendable {
    /// Gets the config of the image with this manifest from peers, verified.
    package typealias Configs = @Sendable (_ manifest: [UInt8], _ repository: Reference) async -> [UInt8]?

    let manifests: PublicManifests
    let configs: Configs

    package init(manifests: PublicManifests, configs: @escaping Configs) {
        (self.manifests, self.configs) = (manifests, configs)
    }
}

// docs/internals/formats/store.md, "Public manifests".
extension MirrorService {
    /// Answers with a public manifest from the cluster. Nil if the error is no outage, or no node knows the reference.
    func fallbackAnswer(for reference: Reference, _ access: MirrorAccess, after error: RegistryError) async
        -> ServerResponse?
    {
        guard let found = await dependencies.outages?.manifests.manifest(reference, after: error) else { return nil }
        let image: Reference = reference.byDigest(found.descriptor.digest)
        // Nobody has checked the credentials, so they are not kept.
        var unchecked: MirrorAccess = access
        unchecked.credential = nil
        await access.client.visibility?.note(.anonymous, on: image)
        return await answer(with: found, of: image, unchecked, .given)
    }

    /// An image's config from peers that have the image, although their mirrors have not cached it.
    func config(_ digest: Digest, of image: MirrorImageTable.Image?) async -> [UInt8]? {
        guard let image, image.blobs.first?.digest == digest,
            let manifest = manifests.find(image.manifest, in: image.repository)?.manifest
        else { return nil }
        return await dependencies.outages?.configs(manifest, image.repository)
    }
}

extension MirrorAccess {
    /// Whether the registry's answers to this access needed no credentials.
    func isAnonymous(at reference: Reference) async -> Bool {
        isNode ? await client.isAnonymous(reference) : isAnonymous
    }
}
