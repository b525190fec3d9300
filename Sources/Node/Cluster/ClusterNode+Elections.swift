import ChunkCore
import Gossip
import Integrity

extension ClusterNode {
    /// Those of these references for which this node is the first of the live holders.
    package func assignedReferences(among references: [String]) -> Set<String> {
        guard !references.isEmpty else { return [] }
        let holders: [NodeName] = retention.holders().map(\.name)
        guard holders.contains(own) else { return [] }
        return Set(references).filter { reference in
            let key: UInt64 = Rendezvous.trackerKey(WireID(SHA256.hash(Array(reference.utf8))))
            return Rendezvous.best(1, of: holders, key: key) == [own]
        }
    }
}
