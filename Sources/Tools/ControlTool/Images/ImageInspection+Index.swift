import ChunkCore
import ImageBuild
import LazyIndex
import OCISpec
import RegistryClient

extension ImageInspection {
    /// Adds what a lazy index says of the image. `authorities`: certificates in PEM; nil when there are none.
    mutating func add(_ found: IndexFinder.Found, authorities: [UInt8]?) async throws {
        let check = try await IndexCheck(of: found.index, authorities: authorities ?? [], read: found.read)
        guard let artifact = found.index.artifact else { return }
        for number in layers.indices {
            guard let diffID = layers[number].archiveDigest, check.layers.contains(diffID) else { continue }
            layers[number].indexSize = found.index.layers[diffID]?.size
        }
        lazyIndex = LazyIndex(
            artifactDigest: artifact.digest, created: artifact.annotations[RegistryClient.createdAnnotation],
            signedBy: check.signers, isTrusted: authorities.map { _ in check.isTrusted },
            size: found.index.layers.values.reduce(0) { $0 + $1.size },
            lazySize: layers.reduce(0) { $0 + ($1.indexSize == nil ? 0 : $1.size) })
    }
}

/// An OCI layout that carries lazy indexes.
struct LayoutIndexStore: IndexStore {
    let layout: LayoutArtifacts
    var source: IndexSearch.Repository? { nil }

    func put(_ part: [UInt8], _: Digest) async throws { try await layout.put(part) }

    func attach(
        _ blobs: [Descriptor], artifactType: String, annotations: [String: String], to image: Descriptor
    ) async throws -> (artifact: Descriptor, list: IndexList) {
        let artifact = try await layout.attach(
            blobs, artifactType: artifactType, annotations: annotations, to: image, owner: LazyIndex.signerAnnotation)
        return (artifact, .layout)
    }
}
