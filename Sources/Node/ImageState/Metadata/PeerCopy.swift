import AgentTelemetry
import Catalogue
import ChunkCore
import Cluster
import Integrity
import LazyIndex
import OCISpec

/// What a node has of one layer, as it tells peers that have the layer's key.
package struct LayerDocument: Codable, Sendable {
    /// The attestation is text of up to 32 KiB.
    package static let maxBytes: Int = 64 << 10

    package var headers: Descriptor
    package var chunks: Descriptor?
    package var checkpoints: Descriptor?
    /// An indexer's attestation of these headers and chunks; nil if the node has none.
    package var attestation: String?

    package init(headers: Descriptor, chunks: Descriptor? = nil, checkpoints: Descriptor? = nil) {
        self.headers = headers
        self.chunks = chunks
        self.checkpoints = checkpoints
    }

    package var signed: LazyIndex.Layer? {
        attestation.map { text in
            LazyIndex.Layer(
                attestation: Descriptor(LayerAttestation.mediaType, of: Array(text.utf8)), headers: headers,
                chunks: chunks,
                checkpoints: checkpoints)
        }
    }

    enum CodingKeys: String, CodingKey {
        case headers, chunks
        case checkpoints = "places"
        case attestation = "voucher"
    }
}

extension Descriptor {
    package init(_ mediaType: String, of bytes: [UInt8]) {
        self.init(mediaType: mediaType, digest: SHA256.hash(bytes), size: UInt64(bytes.count))
    }
}

/// A layer that a peer claims to have. Nothing of it is trusted.
package struct PeerCopy: Sendable {
    package let layer: OCIImage.Layer
    package let key: LayerKey
    package let peer: NodeName
    package let document: LayerDocument
    package let cluster: ClusterNode
    package let metrics: AgentMetrics

    package init(
        layer: OCIImage.Layer, key: LayerKey, peer: NodeName, document: LayerDocument, cluster: ClusterNode,
        metrics: AgentMetrics
    ) {
        self.layer = layer
        self.key = key
        self.peer = peer
        self.document = document
        self.cluster = cluster
        self.metrics = metrics
    }

    /// Nil for a layer without file data.
    package var blob: BlobKey? { document.chunks.map { BlobKey(blob: layer.diffID, index: $0.digest) } }

    /// Downloads a part, and checks it against the document.
    package func read(_ kind: LazyIndex.Kind, _ part: Descriptor) async throws -> [UInt8] {
        try await cluster.metadata.indexPart(
            kind, part, number: IndexDocument.number(of: kind, at: 0), of: layer, under: key.name, from: peer, metrics,
            inline: document.attestation ?? "")
    }
}
