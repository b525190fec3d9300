import ChunkCore
import Integrity
import LinuxSystem
import OCISpec

/// The messages between nodes and an indexer that keeps the cluster's indexes: docs/internals/formats/lazy.md,
/// "The indexer".
package enum IndexProtocol {
    static let lookupPath: String = "/v1/index-lookups"
    static let partPath: String = "/v1/index-parts"
    static let offerPath: String = "/v1/index-offers"
    /// Followed by `HEX/OFFSET`: the digest of the compressed layer, and the position of the body in it.
    static let uploadPath: String = "/v1/index-uploads/"

    /// Bytes of a layer or of an index in one message. The server allows 10 s for a request, which makes 1 Mbit/s.
    static let pieceSize: Int = 1 << 20
    /// Limit of an offer: 127 layers of less than 400 bytes each, and a reference.
    static let maxOfferSize: Int = 64 << 10
    /// Limit of a lookup and of a request for a part.
    static let maxQuerySize: Int = 1024
    /// Limit of a compressed layer. The decoder has the same for its archive.
    static let maxLayerSize: UInt64 = 1 << 40

    /// The name of an image in requests. It proves that the sender has the image's key.
    /// - Parameter manifest: `ImageKey.indexerName`, or a layer's secret.
    package static func imageID(manifest: [UInt8]) -> Digest {
        SHA256.hash(Array("chunkd index 1\0".utf8) + manifest)
    }

    /// The tar layers of an image, in groups that fit one offer. To the indexer, each group is an
    /// image of its own.
    package static func groups(
        of layers: [OCIImage.Layer], manifest: [UInt8]
    ) -> [(image: Digest, layers: [OCIImage.Layer])] {
        var seen: Set<Digest> = []
        let archives: [OCIImage.Layer] = layers.filter { !$0.isFile && seen.insert($0.diffID).inserted }
        return stride(from: 0, to: archives.count, by: Limits.maxBlobsPerImage).map { first in
            let suffix: [UInt8] = first == 0 ? [] : Array("\0\(first)".utf8)
            return (imageID(manifest: manifest + suffix), Array(archives[first...].prefix(Limits.maxBlobsPerImage)))
        }
    }

    /// The largest body of a request; 0 for an unknown route.
    package static func bodyLimit(of target: String) -> Int {
        switch target {
        case lookupPath, partPath: maxQuerySize
        case offerPath: maxOfferSize
        default: target.hasPrefix(uploadPath) ? pieceSize : 0
        }
    }

    /// Everything that determines the index of a layer.
    struct Layer: Hashable, Codable, Sendable {
        var digest: Digest
        var size: UInt64
        var compression: MediaTypes.LayerCompression
        var diffID: Digest

        init(_ layer: OCIImage.Layer) {
            (digest, size) = (layer.descriptor.digest, layer.descriptor.size)
            (compression, diffID) = (layer.compression, layer.diffID)
        }

        init(file: FileContent) {
            (digest, size, compression, diffID) = (file.digest, file.size, .none, file.layerID)
        }

        enum CodingKeys: String, CodingKey {
            case digest, size, compression
            case diffID = "archive"
        }
    }

    struct Lookup: Codable, Sendable {
        var image: Digest
    }

    /// An element of the answer to a lookup.
    struct IndexedLayer: Codable, Sendable {
        var layer: Layer
        var parts: LazyIndex.Layer
    }

    struct PartQuery: Codable, Sendable {
        var image: Digest
        var diffID: Digest
        var part: Digest
        var offset: UInt64

        enum CodingKeys: String, CodingKey {
            case image
            case diffID = "archive"
            case part, offset
        }
    }

    struct Offer: Codable, Sendable {
        var image: Digest
        /// `HOST[:PORT]/NAME@sha256:HEX`.
        var reference: String
        var layers: [OfferedLayer]
        /// True if `image` stands for a single layer, which is not reported as an indexed image.
        var isOfLayer: Bool?
    }

    package struct OfferedLayer: Codable, Sendable {
        var layer: Layer
        /// See `LayerSecret`; nil until the indexer has asked for it.
        var proof: Digest?
        package var canUpload: Bool

        package init(_ layer: OCIImage.Layer, proof: Digest?, canUpload: Bool) {
            (self.layer, self.proof, self.canUpload) = (Layer(layer), proof, canUpload)
        }
    }

    /// The answer to an offer has one for each layer.
    package enum LayerState: String, Codable, Sendable {
        /// Lookups of the image return this layer.
        case indexed
        /// The indexer has the layer from another image. The node has to prove that it has the layer too.
        case prove
        /// This node, and no other, has to upload the layer.
        case upload
        /// Another node is uploading the layer, it is being indexed, or the indexer is busy.
        case wait
        /// The layer cannot be indexed.
        case failed
    }
}

extension OCIImage.Layer {
    /// Whether an index lets a node start without this layer, whatever its peers have. A zstd layer is read from its beginning, and a read of
    /// its end must not pass its deadline: 256 MiB take 30 s at 72 Mbit/s.
    package var mayBeLazy: Bool { compression != .zstd || isShort }

    /// `mayBeLazy`, once the index is known. A layer whose media type names the wrong compression has no checkpoints, so it is
    /// read from its beginning too.
    package func mayBeLazy(hasData: Bool, hasCheckpoints: Bool) -> Bool {
        isFile || mayBeLazy && (hasCheckpoints || !hasData || isShort)
    }

    /// Whether the registry can deliver all of it within a read's deadline, at the same rate.
    package func isStreamed(within deadline: Duration) -> Bool {
        Double(descriptor.size) <= Double(256 << 20) * (deadline / .seconds(30))
    }

    /// The layer as it would be without compression.
    package func uncompressed(size: UInt64) -> Self {
        Self(
            descriptor: Descriptor(mediaType: MediaTypes.ociLayerTar, digest: diffID, size: size), compression: .none,
            diffID: diffID)
    }

    private var isShort: Bool { isStreamed(within: .seconds(30)) }
}
