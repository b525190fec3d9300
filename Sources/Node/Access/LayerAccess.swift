import Catalogue
import ChunkCore
import ImageState
import Integrity
import OCISpec

/// Decides whether a new image may use layers that came to this node with another one:
/// docs/internals/access.md, "Stored layers".
///
/// A diff ID is no secret, and any config can list it. The image gets the layer if containerd would give it too, or once
/// its repository has served it.
@ImageActor
package struct LayerAccess {
    let dependencies: ImageDependencies
    let table: ImageTable
    let prover: Prover

    var layers: KnownLayers { prover.layers }

    /// The tar layers that a new OCI image must prove. The files of models have their own proof: `FileAccess`.
    package func unproven(in manifest: ResolvedManifest) async -> [OCIImage.Layer] {
        var found: [OCIImage.Layer] = []
        for (layer, chain) in Self.claims(of: manifest)
        where await !isKnown(layer.pair, orChain: chain, to: manifest.request) {
            found.append(layer)
        }
        return found
    }

    /// The limit of the layer's archive if it is `unproven`, and otherwise nil.
    package func proofLimit(of layer: OCIImage.Layer, in manifest: ResolvedManifest) async throws -> UInt64? {
        for claim in Self.claims(of: manifest) where claim.layer.pair == layer.pair {
            if await !isKnown(layer.pair, orChain: claim.chain, to: manifest.request) {
                return try Self.archiveLimit(of: layer, in: manifest)
            }
        }
        return nil
    }

    /// The layers to check. containerd gives an image the snapshots of its lowest layers in any case.
    static func claims(of manifest: ResolvedManifest) -> [(layer: OCIImage.Layer, chain: Digest?)] {
        let wanted = Set(manifest.layers.map(\.diffID))
        return zip(manifest.allLayers, ChainID.all(of: manifest.allLayers.map(\.diffID)))
            .dropFirst(manifest.request.inheritedLayers ?? 0)
            .filter { !$0.0.isFile && wanted.contains($0.0.diffID) }
            .map { ($0.0, manifest.isModel ? nil : $0.1) }
    }

    static func archiveLimit(of layer: OCIImage.Layer, in manifest: ResolvedManifest) throws -> UInt64 {
        let index: ChunkIndex? = manifest.devices.first { $0.layer.diffID == layer.diffID }?.index.index
        if let index { try layer.requireKind(of: index) }
        return (index?.rawSize ?? 0) + Limits.maxLayerHeaders
    }

    /// Whether this node has obtained the pair, or has an image with it or with that chain of layers.
    ///
    /// A private image that the node only retains counts only for its own repository, since containerd would not have
    /// it.
    /// - Parameter seeingHidden: counts those images too. The caller must then challenge `foreignBlobs`.
    package func isKnown(
        _ pair: LayerPair, orChain chain: Digest? = nil, to request: PullRequest, seeingHidden: Bool = false
    ) async -> Bool {
        if layers.isObtained(pair, for: request.reference.name) { return true }
        await table.readListings(dependencies)
        let hidden: Set<Digest> = table.possiblyRetained.filter {
            !seeingHidden && table.hides($0, from: request.reference.name)
        }
        return table.states.lists(.access(pair), besides: hidden)
            || chain.map { table.states.lists(.chain($0), besides: hidden) } == true
    }

    /// The blobs that a request would get only because the node has a private image of another repository, and that
    /// containerd would not give it. `unproven` covers the tar layers of other manifests, and `FileAccess` the files of models.
    func hiddenBlobs(of manifest: ResolvedManifest) async -> Set<BlobKey> {
        let hidden: Set<Digest> = table.possiblyRetained.union([manifest.digest]).filter {
            table.hides($0, from: manifest.request.reference.name)
        }
        if manifest.isModel { return [] }
        if hidden.contains(manifest.digest) { return Set(manifest.keys) }
        guard case .chunkd(let image) = manifest.content else { return [] }
        await table.readListings(dependencies)
        // A native image chooses the names of its blobs, and can give one that of a tar layer.
        let foreign = foreignBlobs(of: manifest)
        let found: [(ChunkdImage.Blob, BlobKey)] = zip(image.blobs, manifest.keys).filter { blob, key in
            (foreign.contains(key) || table.states.lists(.access(blob.pair), besides: []))
                && !table.states.lists(.access(blob.pair), besides: hidden)
        }
        return Set(found.map(\.1))
    }

    /// The blobs that this node has only for private images of other repositories. Any manifest can list their digests.
    package func foreignBlobs(of manifest: ResolvedManifest) -> Set<BlobKey> {
        Set(manifest.keys).filter { blob in
            let users: [ImageTable.State] = table.states.images(with: blob).compactMap { table.states[$0] }
            return !users.isEmpty
                && !users.contains { $0.isPublic || $0.repository?.name == manifest.request.reference.name }
        }
    }

    package nonisolated func note(_ pair: LayerPair) { prover.layers.noteObtained(pair) }

    /// Throws unless a repository that has supplied the blob's chunk index serves its data too. Otherwise the image would
    /// get the data as soon as another one brings it to the node.
    package nonisolated func requireData(of blob: BlobParts, at origin: Reference, for manifest: ResolvedManifest)
        async throws
    {
        try await prover.prove(.chunk(blob), at: origin, for: manifest)
    }
}
