import ChunkCore
import Glibc
import OCISpec
import RegistryClient

/// Artifacts in an OCI layout, beside the images that it has.
///
/// They are listed under the tag that a registry without a list of referrers has for their subject. So any program that
/// copies this tag to a registry makes the artifacts known there.
package struct LayoutArtifacts: Sendable {
    private let path: String

    package init(path: String) { self.path = path }

    package func put(_ bytes: [UInt8]) async throws {
        try await onThread("layout-write", Cancellation()) { _ = try LayoutWriter(path: path).put(bytes) }
    }

    /// Adds an artifact whose blobs are stored. It replaces others of the same type and subject. `owner` is as for
    /// `ReferrersList.adding`.
    package func attach(
        _ blobs: [Descriptor], artifactType: String, annotations: [String: String], to subject: Descriptor,
        owner: String? = nil
    ) async throws -> Descriptor {
        let artifact = try ReferrerManifest(
            of: blobs, artifactType: artifactType, annotations: annotations, subject: subject)
        let tag = RegistryClient.referrersTag(of: subject.digest)
        var known: [UInt8]?
        if let list = try entry(tag) { known = try await content(list, limit: Limits.maxManifestSize) }
        let list = try ReferrersList(known).adding(artifact.descriptor, owner: owner).bytes
        try await onThread("layout-write", Cancellation()) {
            let writer = try LayoutWriter(path: path)
            for bytes in [ReferrerManifest.configBytes, artifact.bytes] { _ = try writer.put(bytes) }
            let digest = try writer.put(list)
            try writer.commit(
                Descriptor(mediaType: MediaTypes.ociIndex, digest: digest, size: UInt64(list.count)), tag: tag)
        }
        return artifact.descriptor
    }

    /// The artifacts of these types and this subject, and their manifests, the last added first.
    package func artifacts(
        _ artifactTypes: [String], of subject: Digest
    ) async throws -> [(descriptor: Descriptor, manifest: Manifest)] {
        guard let list = try entry(RegistryClient.referrersTag(of: subject)),
            case .index(let index) = try await document(list)
        else { return [] }
        var out: [(descriptor: Descriptor, manifest: Manifest)] = []
        for found in index.manifests.reversed() where artifactTypes.contains(found.artifactType ?? "") {
            guard case .manifest(let manifest) = try await document(found), manifest.subject?.digest == subject
            else { continue }
            out.append((found, manifest))
        }
        return out
    }

    /// A blob of the layout, verified.
    package func content(_ descriptor: Descriptor, limit: Int) async throws -> [UInt8] {
        try await LayoutReader(path: path, tag: nil).content(descriptor, limit: limit)
    }

    private func document(_ descriptor: Descriptor) async throws -> ManifestDocument {
        try OCIJSON.document(
            try await content(descriptor, limit: Limits.maxManifestSize), mediaType: descriptor.mediaType
        ).document
    }

    private func entry(_ tag: String) throws -> Descriptor? {
        try LayoutNames.index(path)?.manifests.first { $0.annotations[LayoutNames.reference] == tag }
    }
}
