import ChunkCore
import Gossip

/// The documents of an image's metadata that a node announces, by their numbers on the wire.
package enum MetadataDocument: Int, Sendable, CaseIterable {
    case config, index, trace
    case learnedTrace = 65_536
    case layerKeys

    /// The documents of a single layer: its description, and the same with an indexer's attestation.
    package static let (layer, signedLayer) = (config, index)

    /// The numbers from here up to `learnedTrace` are the parts that the index document names.
    package static let firstIndexPart: Int = 3

    /// The chunk that stands for the document in a node's content record. Keys have none, and are sought with the config.
    var chunk: Int { self == .learnedTrace ? 3 : self == .layerKeys ? 0 : rawValue }
}

/// The metadata of one image or layer as peers know it: docs/internals/formats/peer-protocol.md,
/// "Metadata among peers". A value.
///
/// The content index treats it as a blob whose chunks are the documents.
struct SharedMetadata {
    /// Every release divides the record into this many chunks.
    static let chunkCount: Int = 4

    /// The manifest's digest, or the name of a layer's key.
    let manifest: Digest
    let provider: MetadataProvider
    /// The documents that are here, and the time until which each is valid.
    var present: [MetadataDocument: Duration] = [:]
    /// The documents that this node is getting, and the time until which peers may wait for each.
    var coming: [MetadataDocument: Duration] = [:]
    /// Peers that failed or were slow. The current pull does not ask them again.
    var avoided: Set<NodeName> = []
    /// Whether trackers were slow. The current pull does not wait for them again.
    var hasSlowTrackers: Bool = false
    /// The time until which it is shared even if the image is not on this node.
    var keptUntil: Duration = .zero
    /// Whether trackers name other nodes without being asked. A node has too many layers for that.
    let seeksPeers: Bool

    var id: WireID { provider.parts.id }

    /// Never complete, so that it does not count among a node's complete blobs, which scripts wait for.
    var record: ContentRecord {
        let bits: UInt8 = present.keys.reduce(0) { $1 == .layerKeys ? $0 : $0 | 1 << UInt8($1.chunk) }
        return bits == 0
            ? ContentRecord(.registered)
            : ContentRecord(.partial, coverage: Coverage(residency: [bits], chunkCount: Self.chunkCount))
    }

    func isComing(_ number: Int, now: Duration) -> Bool {
        MetadataDocument(rawValue: number).flatMap { coming[$0] }.map { now < $0 } ?? false
    }
}
