import Access
import Catalogue
import ChunkCore
import Cluster
import ControlAPI
import Eviction
import FetchScheduling
import Fetching
import ImageState
import LayerPulls
import LinuxSystem
import OCISpec
import RegistryClient
import Synchronization

/// An image that a holder may keep, and the reason why it may.
struct Share: Sendable {
    var manifest: ResolvedManifest
    let evidence: ShareAccess.Evidence

    var entrusted: EntrustedImage? { if case .member(let image) = evidence { image } else { nil } }
}

/// Opens an image without its data. Unlike a pull, it never downloads a layer, and gives the node's pods no access.
@ImageActor
struct ShareOpener {
    let opener: ImageOpener

    private var table: ImageTable { opener.table }
    private var loader: ManifestLoader { opener.resolver.loader }

    /// Gives the gate the layers that have an index. The caller protects them.
    /// - Parameter acceptsSubset: whether a subset with these blobs is wanted, if other layers lack an index or a proof.
    /// - Returns: the image, or its subset.
    func indexed(_ share: Share, acceptsSubset: ([BlobKey]) -> Bool) async throws -> Share {
        var manifest: ResolvedManifest = await opener.resolver.named(await loader.located(share.manifest))
        guard case .oci = manifest.content else { return Share(manifest: manifest, evidence: share.evidence) }
        // What is looked up for an image is also served to the peers that have its key.
        let excluded: Set<Digest> = await opener.access.shares.unproven(in: manifest, by: share.evidence)
        if manifest.isModel {
            guard excluded.isEmpty else { throw PullRequest.NotLazy() }
            let model: ResolvedManifest = try await opener.kinds.models.withoutDownload(manifest, share.entrusted) {
                await lookUp($0, share.entrusted)
            }
            return Share(manifest: model, evidence: share.evidence)
        }
        manifest.request.scope = manifest.allLayers.map(\.diffID).filter { !excluded.contains($0) }
        manifest = await lookUp(manifest, share.entrusted).scoped(to: nil)
        let lacking: Set<Digest> = await opener.access.shares.unproven(in: manifest, by: share.evidence)
            .union(manifest.missingLayers.map(\.diffID))
        if lacking.isEmpty { return Share(manifest: manifest, evidence: share.evidence) }
        let blobs: [BlobKey] = manifest.keys.filter { !lacking.contains($0.blob) }
        guard !blobs.isEmpty, acceptsSubset(blobs) else { throw PullRequest.NotLazy() }
        return Share(manifest: try await subset(of: manifest, with: blobs), evidence: share.evidence)
    }

    /// With a member's description, no key is derived: that could use the holder's credentials, or another image's record.
    private func lookUp(_ manifest: ResolvedManifest, _ entrusted: EntrustedImage?) async -> ResolvedManifest {
        var indexes: LazyIndexLoader = opener.kinds.puller.indexes
        indexes.onTaken = { [layers = indexes.layers] in layers.noteObtained($0, for: manifest.request.reference.name) }
        // `indexed` has left those out, by the rules for shares.
        indexes.unproven = { _ in [] }
        return await indexes.lookUp(manifest, keys: entrusted.map { Self.keys(of: manifest, in: $0) })
    }

    private static func keys(of manifest: ResolvedManifest, in entrusted: EntrustedImage) -> LayerKeys.Keys {
        manifest.allLayers.filter { !$0.isFile }.reduce(into: [:]) { keys, layer in
            keys[layer.pair] = entrusted[layer.pair]?.key.map(LayerKey.init(secret:))
        }
    }

    private func subset(of whole: ResolvedManifest, with blobs: [BlobKey]) async throws -> ResolvedManifest {
        var subset: ResolvedManifest = try whole.subset(Set(blobs.map(\.blob)))
        let decided: ResolvedManifest = await opener.peers.deciding(whole)
        (subset.sharing, subset.key) = (decided.sharing, decided.key)
        subset.request.searchesRepositories = false
        return await loader.located(subset)
    }

    /// Opens what `indexed` has returned, unless the gate has all of it.
    /// - Parameter willShare: gets its blobs before peers can ask for them.
    func open(_ share: Share, name: String?, willShare: ([BlobKey]) -> Void) async throws {
        let image: Digest = share.manifest.digest
        let manifest: ResolvedManifest = await opener.peers.deciding(await opener.recorder.withOrigins(share.manifest))
        // A stored chunk index is no evidence, so a native image has to supply each.
        var kinds: ImageKinds = opener.kinds
        kinds.access = nil
        let kind: any ImageKind = kinds.of(manifest)
        // The node may pull it meanwhile. A pull for containers would go with its snapshots.
        var isNeeded: Bool { !table.status(of: image).isWhole }
        var hasJoined: Bool = false
        do {
            if case .chunkd = manifest.content {
                willShare(manifest.keys)
                hasJoined = true
                await opener.locks.exclusively(image) { await opener.joinPeers(manifest) }
            }
            let blobs: [BlobParts] = try await kind.blobs(isNew: isNeeded)
            if share.entrusted == nil {
                let foreign: Set<BlobKey> = opener.access.stored.foreignBlobs(of: manifest)
                _ = try await opener.access.challenge(manifest, blobs, only: foreign)
            }
            guard isNeeded else { return }
            let documents: [File] = try await kind.documents()
            try await opener.locks.exclusively(image) {
                guard isNeeded else { return }
                let authorized: AuthorizedImage = try await opener.access.authorize(share: manifest, share.evidence)
                await recordForPeers(share)
                willShare(manifest.keys)
                hasJoined = true
                try await store(authorized, documents, name: name)
            }
        } catch {
            await opener.locks.exclusively(image) {
                if hasJoined, table.states[image] == nil { opener.leavePeers(manifest) }
            }
            throw error
        }
    }

    /// Records what the registry cannot be asked after a restart: who may get the image, and under which keys.
    private func recordForPeers(_ share: Share) async {
        let manifest: ResolvedManifest = share.manifest
        guard share.entrusted != nil || manifest.image.whole != nil else { return }
        let image: Reference = manifest.request.reference
        let isPublic: Bool = await opener.peers.sharing(of: manifest)?.isPublic == true
        let visibility: ImageVisibility? = opener.dependencies.registry.visibility
        await visibility?.note(isPublic ? .anonymous : .restricted, on: image)
        if isPublic { visibility?.offeredAsPublic.withLock { $0[manifest.digest] = image.name } }
        guard let entrusted = share.entrusted, let keys = opener.peers.copies?.keys, keys.applies(to: manifest) else {
            return
        }
        var keyed: ResolvedManifest = manifest
        keyed.layerKeys = Self.keys(of: manifest, in: entrusted)
        for layer in keyed.storedLayers where keyed.layerKeys[layer.pair] != nil {
            await keys.noteObtained(layer, from: image, in: keyed)
        }
    }

    /// The caller holds the image's lock.
    private func store(_ image: AuthorizedImage, _ documents: [File], name: String?) async throws {
        let manifest: ResolvedManifest = image.manifest
        if image.known == nil { table.apply(.retained, to: manifest.digest) }
        await opener.joinPeers(manifest)
        do {
            if image.known == nil { try await opener.evictor.kept.withhold(manifest.digest) }
            let blobs: [BlobParts] = try await opener.prepare(manifest, mount: false, isNew: false)
            let opened: GateClient.Opened = try await opener.space.inGate {
                try await image.store(in: opener.dependencies.gate, documents, blobs)
            }
            try await opener.adopt(opened, as: manifest, isServed: true)
            await opener.publish(manifest, blobs, name: name)
        } catch {
            if image.known != nil {
                await opener.restore(after: manifest)
            } else {
                opener.dependencies.fetchQueue.post(.removed(manifest.digest, manifest.keys))
            }
            throw error
        }
    }
}
