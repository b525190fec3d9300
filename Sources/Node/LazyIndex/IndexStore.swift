package import ChunkModel
package import OCISpec
package import RegistryClient

/// The list that names an index, so that it is found by its image.
package enum IndexList: String, Sendable {
    /// The registry's own list of referrers.
    case registry
    /// The tag `sha256-HEX` of the image, in a registry.
    case tag
    /// The same tag in an OCI layout.
    case layout
}

/// A place for lazy indexes.
package protocol IndexStore: Sendable {
    /// The repository from which its indexes can be read again; nil if there is none.
    var source: Reference? { get }
    func put(_ part: [UInt8], _ digest: Digest) async throws
    /// Makes an index known whose parts are stored.
    func attach(
        _ parts: [Descriptor], annotations: [String: String], to image: Descriptor
    ) async throws -> (artifact: Descriptor, list: IndexList)
}

/// A repository, mostly that of the image.
package struct RegistryIndexStore: IndexStore {
    private let registry: RegistryClient
    private let repository: Reference

    /// `repository`: any reference of it.
    package init(_ registry: RegistryClient, _ repository: Reference) {
        self.registry = registry
        self.repository = repository
    }

    package var source: Reference? { repository }

    package func put(_ part: [UInt8], _ digest: Digest) async throws {
        _ = try await registry.push(.bytes(part), digest: digest, to: repository)
    }

    package func attach(
        _ parts: [Descriptor], annotations: [String: String], to image: Descriptor
    ) async throws -> (artifact: Descriptor, list: IndexList) {
        let attached = try await registry.attach(
            parts, artifactType: LazyIndex.artifactType, annotations: annotations, to: image, in: repository)
        return (attached.manifest, attached.isListedByRegistry ? .registry : .tag)
    }
}
