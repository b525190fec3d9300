import Catalogue
import ChunkCore
import ImageState
import Integrity
import Logging
import OCISpec
import RegistryClient

/// Decides whether a new image may use layers that came to this node with another one:
/// docs/operate/security.md, "Names and content".
///
/// A diff ID is no secret, and any config can list it. The image gets the layer if containerd would give it too, or once
/// its repository has served it.
@ImageActor
package final class LayerAccess {
    private let dependencies: ImageDependencies
    private let table: ImageTable
    private let puller: LayerPuller

    package nonisolated init(_ dependencies: ImageDependencies, _ table: ImageTable, _ puller: LayerPuller) {
        (self.dependencies, self.table, self.puller) = (dependencies, table, puller)
    }

    /// Throws unless a new image may use all of its tar layers. The files of models have their own proof: `FileAccess`.
    package func check(_ manifest: ResolvedManifest) async throws {
        for (layer, chain) in Self.claims(of: manifest)
        where await !isKnown(layer.pair, orChain: chain, to: manifest.request) {
            if manifest.request.isRetention { throw PullRequest.NotLazy() }
            let limit: UInt64 = try Self.archiveLimit(of: layer, in: manifest)
            dependencies.logger.info(
                "a layer of another image is downloaded to verify that this image has it too",
                metadata: ["image": "\(manifest.reference)", "layer": "\(layer.diffID)"])
            try await manifest.origins.asking { @Sendable repository in
                try await puller.prove(layer, from: puller.source(repository, for: manifest, peers: nil), limit: limit)
            }
        }
    }

    /// The limit of the layer's archive if `check` would download it now, and otherwise nil.
    package func proofLimit(of layer: OCIImage.Layer, in manifest: ResolvedManifest) async throws -> UInt64? {
        for claim in Self.claims(of: manifest) where claim.layer.pair == layer.pair {
            if await !isKnown(layer.pair, orChain: claim.chain, to: manifest.request) {
                return try Self.archiveLimit(of: layer, in: manifest)
            }
        }
        return nil
    }

    /// The layers to check. containerd gives an image the snapshots of its lowest layers in any case.
    private static func claims(of manifest: ResolvedManifest) -> [(layer: OCIImage.Layer, chain: Digest?)] {
        let wanted = Set(manifest.layers.map(\.diffID))
        return zip(manifest.allLayers, ChainID.all(of: manifest.allLayers.map(\.diffID)))
            .dropFirst(manifest.request.inheritedLayers ?? 0)
            .filter { !$0.0.isFile && wanted.contains($0.0.diffID) }
            .map { ($0.0, manifest.isModel ? nil : $0.1) }
    }

    private static func archiveLimit(of layer: OCIImage.Layer, in manifest: ResolvedManifest) throws -> UInt64 {
        let index: ChunkIndex? = manifest.devices.first { $0.layer.diffID == layer.diffID }?.index.index
        if let index { try layer.requireKind(of: index) }
        return (index?.rawSize ?? 0) + Limits.maxLayerHeaders
    }

    /// Whether this node has obtained the pair, or has an image with it or with that chain of layers.
    ///
    /// A private image that the node only retains counts only for its own repository, since containerd would not have
    /// it. `RetentionOpener` checks a holder's requests for such layers.
    package func isKnown(_ pair: LayerPair, orChain chain: Digest? = nil, to request: PullRequest) async -> Bool {
        if puller.layers.isObtained(pair, for: request.reference.name) { return true }
        await table.readListings(dependencies)
        let hidden: Set<Digest> = table.possiblyRetained.filter {
            !request.isRetention && table.hides($0, from: request.reference.name)
        }
        return table.states.lists(.access(pair), besides: hidden)
            || chain.map { table.states.lists(.chain($0), besides: hidden) } == true
    }

    /// The blobs that a request would get only because the node retains a private image of another repository.
    /// `check` covers the tar layers of other manifests, and `FileAccess` the files of models.
    package func hiddenBlobs(of manifest: ResolvedManifest) async -> Set<BlobKey> {
        let hidden: Set<Digest> = table.possiblyRetained.union([manifest.digest]).filter {
            table.hides($0, from: manifest.request.reference.name)
        }
        if hidden.isEmpty || manifest.isModel { return [] }
        if hidden.contains(manifest.digest) { return Set(manifest.keys) }
        guard case .chunkd(let image) = manifest.content else { return [] }
        await table.readListings(dependencies)
        let found: [(ChunkdImage.Blob, BlobKey)] = zip(image.blobs, manifest.keys).filter { blob, _ in
            table.states.lists(.access(blob.pair), besides: [])
                && !table.states.lists(.access(blob.pair), besides: hidden)
        }
        return Set(found.map(\.1))
    }

    package nonisolated func note(_ pair: LayerPair, by request: PullRequest) {
        puller.layers.noteObtained(pair, by: request)
    }
}
