package import ChunkModel
internal import LayerFormat
package import OCISpec
package import RegistryClient

/// The parts that let a node mount an ordinary image before its layers have come: an artifact whose subject is the
/// image's manifest (docs/internals/formats/lazy.md, "The artifact"). Value type.
package struct LazyIndex: Sendable, Equatable {
    package static let artifactType = "application/vnd.chunkd.lazy-index.v1"
    package static let maxPlacesSize = LayerPlaces.maxBytes
    static let headersType = "application/vnd.chunkd.layer.headers.v1.tar+zstd"
    private static let archiveAnnotation = ChunkdImage.layerAnnotation
    /// The annotation of an image index's entry that is a lazy index: the digest of the image's manifest.
    static let imageAnnotation = "dev.chunkd.lazy-index.of"

    /// The parts of one layer.
    package struct Layer: Sendable, Equatable, Codable {
        package var voucher: Descriptor
        package var headers: Descriptor
        /// Nil for a layer without file data.
        package var chunks: Descriptor?
        /// Nil when the layer can only be read from its beginning.
        package var places: Descriptor?

        package var size: UInt64 { parts.reduce(0) { $0 + $1.size } }
        package var parts: [Descriptor] { [voucher, headers] + [chunks, places].compactMap(\.self) }
    }

    /// By the digest of the layer's archive.
    package let layers: [Digest: Layer]
    /// The artifact as a registry or layout lists it; nil while the index is being made.
    package let artifact: Descriptor?

    package init(layers: [Digest: Layer]) {
        self.layers = layers
        artifact = nil
    }

    /// Reads the artifact's manifest. Parts of unknown types are ignored, and so are layers that lack a part.
    package init(_ manifest: Manifest, artifact: Descriptor) {
        self.artifact = artifact
        var found: [Digest: [String: Descriptor]] = [:]
        for part in manifest.layers {
            guard let archive = part.annotations[Self.archiveAnnotation].flatMap({ Digest(hex: $0) }) else { continue }
            found[archive, default: [:]][part.mediaType] = part
        }
        layers = found.compactMapValues { parts in
            guard let voucher = parts[LayerVoucher.mediaType], let headers = parts[Self.headersType] else { return nil }
            return Layer(
                voucher: voucher, headers: headers, chunks: parts[MediaTypes.chunkIndex],
                places: parts[LayerPlaces.mediaType])
        }
    }

    /// The parts as the artifact lists them: in the order of the image's layers.
    func parts(in order: [Digest]) -> [Descriptor] {
        order.flatMap { archive in
            (layers[archive]?.parts ?? []).map { part in
                Descriptor(
                    mediaType: part.mediaType, digest: part.digest, size: part.size,
                    annotations: [Self.archiveAnnotation: archive.hex])
            }
        }
    }
}

extension RegistryClient {
    /// The lazy index of an image; nil when there is none. Whether its layers can be trusted is for chunkgate to say.
    ///
    /// `reference` names the repository. If it stands for an image index that lists the image, that may name the index too.
    package func lazyIndex(of image: Digest, in reference: Reference) async throws(RegistryError) -> LazyIndex? {
        var listed = try await referrers(of: image, artifactType: LazyIndex.artifactType, in: reference, attempts: 1)
        if listed.isEmpty, let digest = reference.digest, digest != image,
            case .index(let index) = try await manifest(reference).document
        {
            listed = index.manifests.filter { $0.annotations[LazyIndex.imageAnnotation] == image.description }
        }
        guard let newest = listed.max(by: { Self.created($0) < Self.created($1) }),
            case .manifest(let manifest) = try await manifest(reference.byDigest(newest.digest)).document,
            manifest.artifactType == LazyIndex.artifactType, manifest.subject?.digest == image
        else { return nil }
        return LazyIndex(manifest, artifact: newest)
    }
}
