import ChunkCore
import ControlAPI
import Fetching
import ImageState
import LinuxSystem
import OCISpec

/// An image that its request may use. Only `ImageAccess` can create one, and only it can have the gate open an image.
struct AuthorizedImage: Sendable {
    let manifest: ResolvedManifest
    /// What the gate had of the image when access was checked.
    let known: GateProtocol.ImageInfo?

    fileprivate init(_ manifest: ResolvedManifest, known: GateProtocol.ImageInfo?) {
        self.manifest = manifest
        self.known = known
    }

    /// Fails with ENOENT unless the gate has the image.
    func reopen(in gate: GateClient, _ blobs: [BlobParts], mount: Bool) async throws -> GateClient.Opened {
        try await gate.openImage(manifest.digest, mount: mount, blobCount: blobs.count, descriptors: [])
    }

    /// Gives the gate an image that it does not have.
    func open(in gate: GateClient, _ documents: [File], _ blobs: [BlobParts], mount: Bool) async throws
        -> GateClient.Opened
    {
        if case .oci = manifest.content {
            if manifest.request.isRetention, !manifest.isModel {
                return try await gate.openWithoutBootstrap(manifest.digest, documents: documents)
            }
            guard manifest.request.inheritedLayers != nil else {
                return try await gate.openOCIImage(manifest.digest, mount: mount, documents: documents)
            }
            return try await gate.openPull(
                manifest.digest, layers: manifest.layers.map(\.diffID), documents: documents)
        }
        let files: [File] = try documents + blobs.map { try File.sealed(name: "index", $0.indexBytes) }
        if let names = manifest.names {
            return try await gate.openImage(manifest.digest, mount: mount, names: names, descriptors: files)
        }
        return try await gate.openImage(manifest.digest, mount: mount, blobCount: blobs.count, descriptors: files)
    }
}

/// The access check: docs/operate/security.md, "Names and content". `admit` checks the caller without the image's lock,
/// so that a slow registry delays nobody else. `authorize` then checks the content under that lock.
@ImageActor
struct ImageAccess {
    /// Proof that `admit` has passed.
    struct Admission: Sendable {
        fileprivate let image: Digest
        fileprivate var isOpen: Bool = false
    }

    let table: ImageTable
    let kinds: ImageKinds
    let grant: RegistryAccess

    /// For an image that has yet to be pulled.
    func admit(_ manifest: ResolvedManifest, isForContainers: Bool) async throws -> Admission {
        if isForContainers, case .chunkd = manifest.content { try await grant.checkCaller(manifest) }
        return Admission(image: manifest.digest)
    }

    /// For an OCI image that was pulled for containers.
    func admit(pulled manifest: ResolvedManifest) async throws -> Admission {
        try await grant.checkCaller(manifest)
        try await grant.checkAgent(manifest)
        return Admission(image: manifest.digest)
    }

    /// For an image that the gate has open already, which has no caller.
    func admit(_ opened: GateClient.Opened) -> Admission { Admission(image: opened.info.manifest, isOpen: true) }

    func authorize(_ pulled: ResolvedManifest, _ admission: Admission) async throws -> AuthorizedImage {
        guard admission.image == pulled.digest, !OriginChallenge.isPending(for: pulled),
            !pulled.isModel || admission.isOpen || pulled.modelGrant?.covers(pulled) == true
        else { throw AgentError(.image, "access to image \(pulled.digest) was not checked") }
        let known: GateProtocol.ImageInfo? = table.states[pulled.digest]?.info
        // An image that is here as a whole stays so.
        let manifest: ResolvedManifest = known?.isPartial == false ? pulled.scoped(to: known) : pulled
        if known?.isPartial != false { try await kinds.of(manifest).checkAccess() }
        return AuthorizedImage(manifest, known: known)
    }
}
