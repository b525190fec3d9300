import Access
import ChunkCore
import Fetching
import ImageState
import LinuxSystem
import OCISpec

// The only requests with which an image is added to the gate or mounted.
extension AuthorizedImage {
    /// Fails with ENOENT unless the gate has the image.
    func reopen(in gate: GateClient, _ blobs: [BlobParts], mount: Bool) async throws -> GateClient.Opened {
        try await gate.openImage(manifest.digest, mount: mount, blobCount: blobs.count, descriptors: [])
    }

    /// Gives the gate an image that nothing is about to mount, and so a container image without its bootstrap.
    func store(in gate: GateClient, _ documents: [File], _ blobs: [BlobParts]) async throws -> GateClient.Opened {
        guard case .oci = manifest.content, !manifest.isModel else {
            return try await open(in: gate, documents, blobs, mount: false)
        }
        return try await gate.openWithoutBootstrap(manifest.digest, documents: documents)
    }

    /// Gives the gate an image that it does not have.
    func open(in gate: GateClient, _ documents: [File], _ blobs: [BlobParts], mount: Bool) async throws
        -> GateClient.Opened
    {
        if case .oci = manifest.content {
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
