import ChunkCore
import Gossip

extension ContentIndex {
    /// Live nodes that are interested in a blob, ordered by name.
    func interested(in blob: WireID) -> [NodeName] { standings(of: blob).map(\.name) }
}
