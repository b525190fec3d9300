import ChunkCore
import ImageFormat
import OCISpec

/// The parts that let a node mount an OCI image before its layers have come: an artifact that refers to the
/// image's manifest (docs/internals/formats/lazy.md, "The artifact"). Value type.
package struct LazyIndex: Sendable, Equatable {
    /// Format 2: the parts are in packs.
    package static let artifactType = "application/vnd.chunkd.lazy-index.v2"
    /// Format 1: each part is a blob. It is read and copied, but no longer made.
    static let unpackedArtifactType: String = "application/vnd.chunkd.lazy-index.v1"
    package static let artifactTypes: [String] = [artifactType, unpackedArtifactType]
    package static let maxCheckpointsSize = GzipCheckpoints.maxBytes
    package static let headersType = "application/vnd.chunkd.layer.headers.v1.tar+zstd"
    static let packType: String = "application/vnd.chunkd.lazy-index.pack.v1"
    /// The annotation of a pack with its `PackTable`.
    static let tableAnnotation: String = "dev.chunkd.lazy-index.parts"
    /// The annotation of an artifact, or of its entry in an image index, with the digest of the image's manifest.
    static let imageAnnotation = "dev.chunkd.lazy-index.of"
    /// The annotation of an artifact with the `signerID` of its attestations.
    package static let signerAnnotation: String = "dev.chunkd.lazy-index.signer"

    /// The kinds of parts, by their names in a `PackTable`.
    package enum Kind: String, Sendable, CaseIterable, CustomStringConvertible {
        case attestation = "voucher"
        case headers, chunks
        case checkpoints = "places"

        var mediaType: String {
            switch self {
            case .attestation: LayerAttestation.mediaType
            case .headers: LazyIndex.headersType
            case .chunks: MediaTypes.chunkIndex
            case .checkpoints: GzipCheckpoints.mediaType
            }
        }

        /// Limit of a part's bytes.
        package var limit: Int {
            switch self {
            case .attestation: LayerAttestation.maxBytes
            case .headers: Limits.maxBootstrapSize
            case .chunks: Limits.maxChunkIndexSize
            case .checkpoints: GzipCheckpoints.maxBytes
            }
        }

        package var description: String { rawValue }
    }

    /// The parts of one layer.
    package struct Layer: Sendable, Equatable, Codable {
        package var attestation: Descriptor
        package var headers: Descriptor
        /// Nil for a layer without file data.
        package var chunks: Descriptor?
        /// Nil when the layer can only be read from its beginning.
        package var checkpoints: Descriptor?

        package var size: UInt64 { parts.reduce(0) { $0 + $1.size } }
        package var parts: [Descriptor] { [attestation, headers] + [chunks, checkpoints].compactMap(\.self) }

        package init(
            attestation: Descriptor, headers: Descriptor, chunks: Descriptor? = nil, checkpoints: Descriptor? = nil
        ) {
            (self.attestation, self.headers, self.chunks, self.checkpoints) = (
                attestation, headers, chunks, checkpoints
            )
        }

        package subscript(kind: Kind) -> Descriptor? {
            switch kind {
            case .attestation: attestation
            case .headers: headers
            case .chunks: chunks
            case .checkpoints: checkpoints
            }
        }

        enum CodingKeys: String, CodingKey {
            case attestation = "voucher"
            case headers, chunks
            case checkpoints = "places"
        }
    }

    /// The position of a part in a pack.
    struct Location: Sendable, Equatable {
        let pack: Descriptor
        let range: Range<UInt64>
    }

    /// By the digest of the layer's archive.
    package let layers: [Digest: Layer]
    /// The artifact as a registry or layout lists it; nil for an index from a peer or from the cluster store.
    package let artifact: Descriptor?
    /// By the digest of the part. Empty in format 1.
    let locations: [Digest: Location]

    /// Nil in format 1.
    package var signerID: String? { artifact?.annotations[Self.signerAnnotation] }
    package var isPacked: Bool { !locations.isEmpty }

    package init(layers: [Digest: Layer]) {
        self.layers = layers
        artifact = nil
        locations = [:]
    }

    /// Reads the artifact's manifest. Parts of unknown types are ignored, and so are layers that lack a part.
    package init(_ manifest: Manifest, artifact: Descriptor) {
        var described: Descriptor = artifact
        described.annotations.merge(manifest.annotations) { $1 }
        self.init(blobs: manifest.layers, artifact: described)
    }

    init(blobs: [Descriptor], artifact: Descriptor?) {
        self.artifact = artifact
        var found: [Digest: [String: Descriptor]] = [:]
        var locations: [Digest: Location] = [:]
        for blob in blobs {
            if let diffID = blob.annotations[ChunkdImage.layerAnnotation].flatMap({ Digest(hex: $0) }) {
                found[diffID, default: [:]][blob.mediaType] = blob
            }
            guard blob.mediaType == Self.packType,
                let table = blob.annotations[Self.tableAnnotation].flatMap({ PackTable($0, packSize: blob.size) })
            else { continue }
            let pack: Descriptor = Descriptor(mediaType: blob.mediaType, digest: blob.digest, size: blob.size)
            var offset: UInt64 = 0
            for entry in table.entries {
                defer { offset += entry.size }
                guard let type = Kind(rawValue: entry.kind)?.mediaType else { continue }
                found[entry.diffID, default: [:]][type] = Descriptor(
                    mediaType: type, digest: entry.digest, size: entry.size)
                locations[entry.digest] = Location(pack: pack, range: offset..<offset + entry.size)
            }
        }
        self.locations = locations
        layers = found.compactMapValues { parts in
            guard let attestation = parts[LayerAttestation.mediaType], let headers = parts[Self.headersType] else {
                return nil
            }
            return Layer(
                attestation: attestation, headers: headers, chunks: parts[MediaTypes.chunkIndex],
                checkpoints: parts[GzipCheckpoints.mediaType])
        }
    }

    /// Whether a manifest is a lazy index of this image.
    package static func isIndex(_ manifest: Manifest, of image: Digest) -> Bool {
        artifactTypes.contains(manifest.artifactType ?? "")
            && (manifest.subject?.digest.description ?? manifest.annotations[imageAnnotation]) == image.description
    }
}
