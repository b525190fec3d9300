import ChunkCore
import Gossip
import PeerNetwork

/// Decides which members with a budget count as holders. It parses each record's certificate once. A value.
struct HolderRoles {
    private var known: [NodeName: (record: NodeRecord, expiry: Int64?)] = [:]

    mutating func expiry(in record: NodeRecord) -> Int64? {
        if let entry = known[record.name], entry.record == record { return entry.expiry }
        let expiry: Int64? = HolderRole.expiry(in: record)
        known[record.name] = (record, expiry)
        return expiry
    }

    /// Holders exchange all that they know, so certified ones never work with others.
    mutating func select(from candidates: [NodeRecord], own: NodeRecord, unixSeconds: Int64) -> HolderSelection {
        let names = Set(candidates.map(\.name))
        known = known.filter { names.contains($0.key) || $0.key == own.name }
        let certified: [NodeRecord] = candidates.filter { expiry(in: $0) ?? .min >= unixSeconds }
        let isOwnCertified: Bool = own.retainBytes > 0 && expiry(in: own) != nil
        let areCertified: Bool = isOwnCertified || !certified.isEmpty
        return HolderSelection(
            members: areCertified ? certified : candidates, areCertified: areCertified,
            admitsOwn: isOwnCertified || !areCertified)
    }
}

package struct HolderSelection: Sendable {
    package let members: [NodeRecord]
    /// Whether they may learn of private images.
    package let areCertified: Bool
    /// Whether this node's budget counts, if it has one.
    package let admitsOwn: Bool
}
