package import ChunkModel
internal import Integrity
package import OCISpec
package import RegistryClient

/// An image index that names an image and its lazy index, so that one digest stands for both (docs/internals/formats/lazy.md, "In an
/// image index").
package struct ImageListing: Sendable {
    package let bytes: [UInt8]
    package let digest: Digest

    /// Entries for no platform are left out by everything that looks for an image, as those of attestations are.
    private static let noPlatform = Platform(os: "unknown", architecture: "unknown")

    /// - Parameters:
    ///   - known: an image index that lists the image, as the registry has it. All that it says is kept. Nil for an image
    ///     that is in none.
    ///   - image: the image's manifest, with its platform.
    ///   - earlier: what such a call gave for another platform. Its lazy indexes of images in `known` are kept.
    package init(
        _ known: [UInt8]?, adding artifact: Descriptor, of image: Descriptor, earlier: [UInt8]?
    ) throws(RegistryError) {
        func entry(_ descriptor: Descriptor) throws(RegistryError) -> JSONValue {
            try OCIJSON.decode(JSONValue.self, from: try OCIJSON.encode(descriptor))
        }
        var fields: [String: JSONValue] = ["schemaVersion": .integer(2), "mediaType": .string(MediaTypes.ociIndex)]
        var entries = [try entry(image)]
        if let known {
            fields = try OCIJSON.decode([String: JSONValue].self, from: known)
            // Docker's list may name images only.
            fields["mediaType"] = .string(MediaTypes.ociIndex)
            if case .array(let found) = fields["manifests"] { entries = found }
        }
        func subject(_ entry: JSONValue) -> String? { entry["annotations"]?[LazyIndex.imageAnnotation]?.string }
        if let earlier, case .array(let found) = try OCIJSON.decode(JSONValue.self, from: earlier)["manifests"] {
            let listed = Set(entries.compactMap { $0["digest"]?.string })
            entries += found.filter { entry in
                // An entry with a platform would be taken for an image.
                subject(entry).map(listed.contains) ?? false && !listed.contains(entry["digest"]?.string ?? "")
                    && entry["platform"]?["os"]?.string == Self.noPlatform.os
                    && entry["platform"]?["architecture"]?.string == Self.noPlatform.architecture
            }
        }
        guard entries.contains(where: { $0["digest"]?.string == image.digest.description }) else {
            throw RegistryError(.notFound, "the reference has changed and does not name \(image.digest) any more")
        }
        // A second run keeps the order, and so the digest.
        let position = entries.firstIndex { subject($0) == image.digest.description } ?? entries.count
        entries.removeAll { subject($0) == image.digest.description }
        guard entries.count < OCILimits.maxIndexManifests else {
            throw RegistryError(
                .tooLarge, "the image index has \(entries.count) entries, limit \(OCILimits.maxIndexManifests)")
        }
        // No artifact type: skopeo 1.9 copies no index that has one.
        var annotations = artifact.annotations
        annotations[LazyIndex.imageAnnotation] = image.digest.description
        entries.insert(
            try entry(
                Descriptor(
                    mediaType: artifact.mediaType, digest: artifact.digest, size: artifact.size,
                    annotations: annotations, platform: Self.noPlatform)), at: position)
        fields["manifests"] = .array(entries)
        bytes = try OCIJSON.encode(fields)
        digest = SHA256.hash(bytes)
    }
}
