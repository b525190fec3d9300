import ChunkCore
import OCISpec
import RegistryClient

/// The list that names an index, so that it is found by its image.
package enum IndexList: String, Sendable {
    /// The registry's own list of referrers.
    case registry
    /// The tag `sha256-HEX` of the image or a numbered tag, in a registry.
    case tag
    /// The tag `sha256-HEX` in an OCI layout.
    case layout
}

/// A place for lazy indexes.
package protocol IndexStore: Sendable {
    /// The repository from which its indexes can be read again; nil if there is none.
    var source: IndexSearch.Repository? { get }
    func put(_ blob: [UInt8], _ digest: Digest) async throws
    /// Publishes an index whose blobs are stored. It replaces an index of the same signer, and no other.
    func attach(
        _ blobs: [Descriptor], artifactType: String, annotations: [String: String], to image: Descriptor
    ) async throws -> (artifact: Descriptor, list: IndexList)
}

/// The image's repository.
package struct RegistryIndexStore: IndexStore {
    private let registry: RegistryClient
    private let repository: Reference

    package init(_ registry: RegistryClient, _ repository: Reference) {
        self.registry = registry
        self.repository = repository
    }

    package var source: IndexSearch.Repository? { .ofImage(repository) }

    package func put(_ blob: [UInt8], _ digest: Digest) async throws {
        _ = try await registry.push(.bytes(blob), digest: digest, to: repository)
    }

    package func attach(
        _ blobs: [Descriptor], artifactType: String, annotations: [String: String], to image: Descriptor
    ) async throws -> (artifact: Descriptor, list: IndexList) {
        do throws(RegistryError) {
            let attached: RegistryClient.Attached = try await registry.attach(
                blobs, artifactType: artifactType, annotations: annotations, to: image, in: repository,
                owner: LazyIndex.signerAnnotation)
            return (attached.manifest, attached.isListedByRegistry ? .registry : .tag)
        } catch {
            guard error.mayMeanImmutableTag,
                try await registry.referrers(of: image.digest, artifactTypes: [artifactType], in: repository).isTagged
            else { throw error }
        }
        let artifact = try ReferrerManifest(
            of: blobs, artifactType: artifactType, annotations: annotations, subject: image)
        try await tag(artifact, of: image.digest)
        return (artifact.descriptor, .tag)
    }

    /// Stores an artifact under the first of the image's numbered tags that is free or that its signer may overwrite.
    private func tag(_ artifact: ReferrerManifest, of image: Digest) async throws {
        let signer: String? = artifact.descriptor.annotations[LazyIndex.signerAnnotation]
        for number in 1...IndexSearch.maxIndexes {
            let tag: Reference = try repository.at(.tag(IndexSearch.tag(number, of: image)))
            let old: FetchedManifest? = try await registry.manifestAtOrigin(tag)
            if old?.descriptor.digest == artifact.descriptor.digest { return }
            if let old {
                guard let signer, case .manifest(let manifest) = old.document,
                    manifest.annotations[LazyIndex.signerAnnotation] == signer
                else { continue }
            }
            var refusal: RegistryError?
            do throws(RegistryError) {
                _ = try await registry.pushManifest(artifact.bytes, mediaType: MediaTypes.ociManifest, to: tag)
            } catch {
                guard error.mayMeanImmutableTag else { throw error }
                refusal = error
            }
            // Another signer may have taken the tag meanwhile.
            let now: FetchedManifest? = try await registry.manifestAtOrigin(tag)
            if now?.descriptor.digest == artifact.descriptor.digest { return }
            if now == nil {
                if let refusal { throw refusal }
                return
            }
        }
        throw RegistryError(
            .tooLarge,
            "\(repository.name) has \(IndexSearch.maxIndexes) lazy indexes of \(image), which is the limit: "
                + "delete the tags from \(IndexSearch.tag(1, of: image)) on")
    }
}
