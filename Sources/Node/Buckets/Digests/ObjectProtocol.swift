import ChunkCore
import Integrity

/// The messages about objects between nodes and the cluster's indexer: docs/internals/formats/lazy.md,
/// "Objects in buckets".
package enum ObjectProtocol {
    package static let path: String = "/v1/index-uploads/files/objects"
    /// Limit of the objects in a query, and of the orders.
    static let (maxObjects, maxOrders): (Int, Int) = (128, 4)
    static let maxAnswerBytes: Int = maxObjects * (LayerAttestation.maxBytes + 256)
    /// Time for which a node counts as downloading, or as sending the orders, after its last query.
    static let claimTime: Duration = .seconds(8)

    package struct Query: Codable, Sendable {
        /// Stands for all objects of a model.
        var listing: Digest
        /// Whether the node would download the model itself, if no other does.
        var offersDownload: Bool = false
        /// Whether it is doing so.
        var isDownloading: Bool = false
        /// The first objects that the downloading node can send to its peers already.
        var shared: [Digest]?
        var objects: [Digest] = []
        var orders: [Order] = []
    }

    /// Asks the indexer to read an object. Its description shows no signature.
    struct Order: Codable, Sendable, CustomStringConvertible {
        let object: BucketObject
        /// The query of a presigned URL.
        let signature: [String: String]
        let checksum: StoredChecksum?

        var description: String { "order for \(object.name)" }
    }

    struct Answer: Codable, Sendable {
        enum Downloader: String, Codable { case none, you, other }

        var downloader: Downloader = .none
        /// What the other node has last said.
        var shared: [Digest]?
        /// One for each object of the query.
        var objects: [State] = []
    }

    /// With no member, the indexer needs an order.
    struct State: Codable, Equatable, Sendable {
        var attestation: String?
        /// The bytes so far, while it reads the object or expects the order from another node.
        var done: UInt64?
        /// Why this node's last order has failed.
        var failure: String?
    }

    /// What the indexer signs. No layer has an object's id as its diff ID, so the gate never takes this for an index.
    static func statement(of object: Digest, digest: Digest) -> LayerAttestation {
        LayerAttestation(diffID: object, headers: digest, index: nil)
    }
}
