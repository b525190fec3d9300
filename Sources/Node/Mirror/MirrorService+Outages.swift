import ChunkModel
import Cluster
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

// docs/internals/formats/mirror.md, "Registry outages".
extension MirrorService {
    /// Asks the registry with HEAD, as containerd would, since Docker Hub counts other requests against its limit.
    func resolve(_ tag: Reference, _ access: MirrorAccess, isHead: Bool) async -> MirrorAnswer {
        let found: Descriptor
        do throws(RegistryError) { found = try await access.client.resolve(tag) } catch {
            return await manifest(tag, access, after: error)
        }
        let pinned: Reference = tag.byDigest(found.digest)
        if await access.isAnonymous(at: pinned) { await parts.outages?.manifests.note(tag: tag, is: found.digest) }
        guard isHead else { return await manifest(pinned, access) }
        count(.manifest, .ok)
        return MirrorAnswer(
            200,
            headers: [
                ("Content-Type", found.mediaType), ("Docker-Content-Digest", "\(found.digest)"),
                ("Content-Length", "\(found.size)"),
            ])
    }

    func manifest(_ reference: Reference, _ access: MirrorAccess, after error: RegistryError) async -> MirrorAnswer {
        guard let found = await parts.outages?.manifests.manifest(reference, after: error) else {
            return refuse(.manifest, error, reference, access)
        }
        return await answer(with: found, of: reference.byDigest(found.descriptor.digest), access)
    }

    /// An image's config from peers that have the image, although their mirrors have not cached it.
    func config(_ digest: Digest, of image: MirrorBook.Image?) async -> [UInt8]? {
        guard let image, image.blobs.first?.digest == digest,
            let manifest = manifests.find(image.manifest, in: image.repository)?.manifest
        else { return nil }
        return await parts.outages?.configs(manifest, image.repository)
    }
}

extension MirrorAccess {
    /// Whether the registry's answers to this access needed no credentials.
    func isAnonymous(at reference: Reference) async -> Bool {
        isNode ? await client.isAnonymous(reference) : isAnonymous
    }
}
