import ChunkCore

@testable import Gossip

extension ContentIndex {
    /// Number of known nodes, including dead ones.
    var nodeCount: Int { nodes.count }

    /// The node's last record of the blob.
    func record(of name: NodeName, _ blob: WireID) -> ContentRecord? {
        nodes.number(of: name).flatMap { blobs[blob]?[$0]?.record }
    }
}
