import ChunkCore
import Integrity

/// The messages about the files of models between nodes and the cluster's indexer: docs/internals/formats/lazy.md,
/// "Files in the cluster store".
package enum FileIndexProtocol {
    static let prefix: String = IndexProtocol.uploadPath + "files/"
    static let lookupPath: String = prefix + "lookups"
    static let offerPath: String = prefix + "offers"

    /// Limit of files in a lookup, and of its answer: an attestation and less than 2 KiB for each.
    static let maxLookupFiles: Int = 128
    static let maxLookupAnswer: Int = maxLookupFiles * (LayerAttestation.maxBytes + 2048)

    /// The name of a file in requests. Without `key`, anyone who knows the file's digest can derive it.
    package static func id(of file: FileContent, key: ManifestKey?) -> Digest {
        let purpose: Digest = SHA256.hash(Array("chunkd file index 1\0".utf8))
        return SHA256.hash(WireID.blob(file.layerID, index: purpose, key: key).rawBytes)
    }

    struct Lookup: Codable, Sendable {
        var ids: [Digest]
    }

    /// An element of the answer to a lookup.
    package struct IndexedFile: Codable, Sendable {
        package var id: Digest
        package var parts: LazyIndex.Layer
        package var attestation: String

        enum CodingKeys: String, CodingKey {
            case id, parts
            case attestation = "voucher"
        }
    }

    struct Offer: Codable, Sendable {
        /// `NAME@sha256:HEX`, for the log.
        var reference: String
        var files: [OfferedFile]
    }

    /// About 280 bytes, so that an offer of `Limits.maxFilesPerModel` files fits `IndexProtocol.pieceSize`.
    package struct OfferedFile: Codable, Sendable {
        var id: Digest
        var digest: Digest
        var size: UInt64
        var proof: Digest

        /// - Parameter index: the file's chunk index, as chunkgate has it.
        package init(_ file: FileContent, key: ManifestKey?, index: [UInt8]) {
            (id, digest, size) = (FileIndexProtocol.id(of: file, key: key), file.digest, file.size)
            proof = LayerSecret(ofFileIndex: index).proof(for: id)
        }

        package var content: FileContent { FileContent(digest: digest, size: size) }
    }

    package struct OfferAnswer: Codable, Sendable {
        /// One for each file. At most one is `upload`, and none is `prove`.
        package var states: [IndexProtocol.LayerState]
        /// Where the upload continues.
        package var offset: UInt64
    }
}
