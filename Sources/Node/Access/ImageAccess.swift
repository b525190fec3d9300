import Catalogue
import ChunkCore
import Concurrency
import ControlAPI
import Fetching
import ImageState
import Logging
import OCISpec
import RegistryClient

/// An image that its request may use. Only `ImageAccess` can create one, and only it can have the gate open an image.
package struct AuthorizedImage: Sendable {
    package let manifest: ResolvedManifest
    /// What the gate had of the image when access was checked.
    package let known: GateProtocol.ImageInfo?
    /// Whether the image becomes the node's own, even if it was only retained.
    package let isClaimed: Bool

    fileprivate init(_ manifest: ResolvedManifest, known: GateProtocol.ImageInfo?, isClaimed: Bool) {
        (self.manifest, self.known, self.isClaimed) = (manifest, known, isClaimed)
    }
}

/// Proof that a request may use all files of a model. It comes from their pull, which may take whole files as proofs.
package protocol ModelGrant: Sendable {
    var reference: Reference { get }
}

extension ResolvedManifest {
    package var hasModelGrant: Bool { (proofs.model as? any ModelGrant)?.reference == request.reference }
}

/// Decides whether a request may open an image: docs/internals/access.md.
///
/// `authorize` runs under the image's lock, and asks no registry. All other calls may wait for one, so they run without it.
@ImageActor
package struct ImageAccess {
    /// Proof that `admit` has passed.
    package struct Admission: Sendable {
        fileprivate let image: Digest
        fileprivate var isOpen: Bool = false
        /// The blobs of which the requested repository has served a chunk since.
        fileprivate var challenged: Set<BlobKey> = []
    }

    /// What a request must `prove` before it is authorized.
    package struct Unproven: Error {
        fileprivate let manifest: ResolvedManifest
        fileprivate let layers: [OCIImage.Layer]
        fileprivate let blobs: Set<BlobKey>
    }

    /// Proof that the requested repository has served a chunk of each blob.
    private struct Challenged: Sendable {
        let reference: Reference
    }

    private nonisolated static let chunksAtOnce: Int = 4

    package nonisolated let prover: Prover
    package nonisolated let stored: LayerAccess
    private let grant: RegistryAccess
    private let grantedByKeys: KeyCheck

    /// Those of some stored layers that this node would give to a peer with the keys that the request can derive.
    package typealias KeyCheck = @Sendable ([OCIImage.Layer], ResolvedManifest) async -> Set<LayerPair>

    package var shares: ShareAccess { ShareAccess(stored: stored) }

    package nonisolated init(
        _ dependencies: ImageDependencies, _ table: ImageTable, _ prover: Prover,
        grantedByKeys: @escaping KeyCheck = { _, _ in [] }
    ) {
        self.prover = prover
        self.grantedByKeys = grantedByKeys
        stored = LayerAccess(dependencies: dependencies, table: table, prover: prover)
        grant = RegistryAccess(dependencies: dependencies, table: table, prover: prover)
    }

    /// For an image that has yet to be pulled.
    package func admit(_ manifest: ResolvedManifest) async throws -> Admission {
        try await grant.requireLayers(of: manifest)
        return Admission(image: manifest.digest)
    }

    /// For an OCI image whose layers or indexes are about to be downloaded for containers.
    package func admitDownload(of manifest: ResolvedManifest) async throws {
        try await grant.requireLayers(of: manifest)
    }

    /// For an OCI image that was pulled for containers.
    package func admit(pulled manifest: ResolvedManifest) async throws -> Admission {
        try await grant.requireLayers(of: manifest)
        try await grant.requireReadable(manifest)
        return Admission(image: manifest.digest)
    }

    /// For an image that the gate has open as a whole, which has no caller.
    package func admit(_ opened: GateClient.Opened) -> Admission {
        Admission(image: opened.info.manifest, isOpen: true)
    }

    /// Throws `Unproven` if a proof could still authorize the request.
    /// - Parameter isForUse: whether the image is mounted, named or prefetched, and not just opened again.
    package func authorize(_ pulled: ResolvedManifest, _ admission: Admission, isForUse: Bool) async throws
        -> AuthorizedImage
    {
        guard admission.image == pulled.digest, !Self.awaitsChallenge(pulled),
            !pulled.isModel || admission.isOpen || pulled.hasModelGrant
        else { throw AgentError(.image, "access to image \(pulled.digest) was not checked") }
        let known: GateProtocol.ImageInfo? = stored.table.states[pulled.digest]?.info
        // An image that is here as a whole stays so.
        let manifest: ResolvedManifest = known?.isPartial == false ? pulled.scoped(to: known) : pulled
        var layers: [OCIImage.Layer] = []
        // The gate takes a native blob only with its chunk index, so `LayerAccess.isKnown` decides when that is loaded.
        if case .oci = manifest.content, known?.isPartial != false, !admission.isOpen {
            layers = await stored.unproven(in: manifest)
        }
        let blobs: Set<BlobKey> =
            isForUse ? await stored.hiddenBlobs(of: manifest).subtracting(admission.challenged) : []
        guard layers.isEmpty, blobs.isEmpty else { throw Unproven(manifest: manifest, layers: layers, blobs: blobs) }
        return AuthorizedImage(manifest, known: known, isClaimed: isForUse)
    }

    /// For a holder, which has no use for the image, and takes no whole layer as a proof.
    package func authorize(share manifest: ResolvedManifest, _ evidence: ShareAccess.Evidence) async throws
        -> AuthorizedImage
    {
        guard !manifest.isModel || manifest.hasModelGrant, manifest.missingLayers.isEmpty,
            await shares.unproven(in: manifest, by: evidence).isEmpty
        else { throw PullRequest.NotLazy() }
        return AuthorizedImage(manifest, known: stored.table.states[manifest.digest]?.info, isClaimed: false)
    }

    /// Returns the admission for the next `authorize`.
    /// - Parameter parts: loads the parts of the image's blobs.
    package func prove(
        _ unproven: Unproven, _ admission: Admission, parts: @Sendable (ResolvedManifest) async throws -> [BlobParts]
    ) async throws -> Admission {
        let manifest: ResolvedManifest = unproven.manifest
        // Any node that lacks such a layer would get it from this one.
        let granted: Set<LayerPair> = await grantedByKeys(unproven.layers, manifest)
        for pair in granted { stored.layers.noteObtained(pair, for: manifest.request.reference.name) }
        for layer in unproven.layers where !granted.contains(layer.pair) {
            let limit: UInt64 = try LayerAccess.archiveLimit(of: layer, in: manifest)
            stored.dependencies.logger.info(
                "a layer of another image is downloaded to verify that this image has it too",
                metadata: ["image": "\(manifest.reference)", "layer": "\(layer.diffID)"])
            try await manifest.origins.asking { @Sendable [prover] repository in
                _ = try await prover.prove(.whole(layer, limit: limit), at: repository, for: manifest)
            }
        }
        if unproven.blobs.isEmpty { return admission }
        _ = try await challenge(manifest, try await parts(manifest), only: unproven.blobs)
        var next: Admission = admission
        next.challenged.formUnion(unproven.blobs)
        return next
    }

    /// Throws unless the requested repository serves a chunk of each tar layer and native blob to the requester.
    /// - Parameter parts: all blobs of the image.
    /// - Parameter only: limits the check to these blobs, which gives no proof.
    /// - Returns: the manifest with the proof that `authorize` requires of a volume.
    package func challenge(_ manifest: ResolvedManifest, _ parts: [BlobParts], only: Set<BlobKey>?) async throws
        -> ResolvedManifest
    {
        let origin: Reference = manifest.request.reference
        // The files of models have their own proof: FileAccess.
        let blobs: [BlobParts] = parts.filter { !$0.isFile && only?.contains($0.key) != false }
        _ = try await blobs.concurrentMap(width: Self.chunksAtOnce) { [prover] in
            try await prover.prove(.chunk($0), at: origin, for: manifest)
        }
        var checked: ResolvedManifest = manifest
        if only == nil { checked.proofs.origin = Challenged(reference: origin) }
        return checked
    }

    /// Whether a tenant's request has yet to pass `challenge`. A model that consists of files has nothing to challenge.
    private static func awaitsChallenge(_ manifest: ResolvedManifest) -> Bool {
        guard manifest.request.requester?.isExclusive == true else { return false }
        if manifest.isModel, manifest.allLayers.allSatisfy(\.isFile) { return false }
        return (manifest.proofs.origin as? Challenged)?.reference != manifest.request.reference
    }
}
