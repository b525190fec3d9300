import ChunkCore
import Integrity
import OCISpec
import RegistryClient

/// An image index that names an image and its lazy index, so that one digest stands for both (docs/internals/formats/lazy.md, "In an
/// image index").
package struct ImageListing: Sendable {
    package let bytes: [UInt8]
    package let digest: Digest

    /// Entries for no platform are left out by everything that looks for an image, as those of attestations are.
    private static let noPlatform = Platform(os: "unknown", architecture: "unknown")

    /// - Parameters:
    ///   - known: an image index that lists the images, as the registry has it. All that it says is kept. Nil for an image
    ///     that is in none.
    ///   - images: the manifests that `known` leads to; without it, the one image, with its platform.
    ///   - indexes: each replaces the entry that its signer has for its image.
    ///   - earlier: what an earlier call gave. Its other lazy indexes of `images` are kept.
    package init(
        _ known: [UInt8]?, images: [Descriptor], adding indexes: [(artifact: Descriptor, image: Digest)],
        earlier: [UInt8]?
    ) throws(RegistryError) {
        func entry(_ descriptor: Descriptor) throws(RegistryError) -> JSONValue {
            try OCIJSON.decode(JSONValue.self, from: try OCIJSON.encode(descriptor))
        }
        var fields: [String: JSONValue] = ["schemaVersion": .integer(2), "mediaType": .string(MediaTypes.ociIndex)]
        var entries: [JSONValue] = try images.map(entry)
        if let known {
            fields = try OCIJSON.decode([String: JSONValue].self, from: known)
            // Docker's list may name images only.
            fields["mediaType"] = .string(MediaTypes.ociIndex)
            if case .array(let found) = fields["manifests"] { entries = found }
        }
        func subject(_ entry: JSONValue) -> String? { entry["annotations"]?[LazyIndex.imageAnnotation]?.string }
        if let earlier, case .array(let found) = try OCIJSON.decode(JSONValue.self, from: earlier)["manifests"] {
            let listed = Set(entries.compactMap { $0["digest"]?.string })
            let subjects: Set<String> = Set(images.map(\.digest.description))
            entries += found.filter { entry in
                // An entry with a platform would be taken for an image.
                subject(entry).map(subjects.contains) ?? false && !listed.contains(entry["digest"]?.string ?? "")
                    && entry["platform"]?["os"]?.string == Self.noPlatform.os
                    && entry["platform"]?["architecture"]?.string == Self.noPlatform.architecture
            }
        }
        for (artifact, image) in indexes {
            func isReplaced(_ entry: JSONValue) -> Bool {
                subject(entry) == image.description
                    && ReferrersList.isEntry(entry, replacedBy: artifact, owner: LazyIndex.signerAnnotation)
            }
            // A second run keeps the order, and so the digest.
            let position = entries.firstIndex(where: isReplaced) ?? entries.count
            entries.removeAll(where: isReplaced)
            // No artifact type: skopeo 1.9 copies no index that has one.
            var annotations = artifact.annotations
            annotations[LazyIndex.imageAnnotation] = image.description
            entries.insert(
                try entry(
                    Descriptor(
                        mediaType: artifact.mediaType, digest: artifact.digest, size: artifact.size,
                        annotations: annotations, platform: Self.noPlatform)), at: position)
        }
        guard entries.count <= OCILimits.maxIndexManifests else {
            throw RegistryError(
                .tooLarge, "the image index has \(entries.count) entries, limit \(OCILimits.maxIndexManifests)")
        }
        fields["manifests"] = .array(entries)
        bytes = try OCIJSON.encode(fields)
        digest = SHA256.hash(bytes)
    }
}
