import ChunkCore
import Cluster
import Gossip
import ImageState
import RetentionPlan

extension RetainedImage {
    @ImageActor
    init(_ entry: HeldImages.Entry) {
        self.init(
            id: WireID(entry.offer.manifest), repository: RetainedLayer.repository(named: entry.repository),
            member: entry.offer.member ?? 0, firstUsed: entry.offer.firstUsed, lastUsed: entry.offer.lastUsed,
            layers: entry.offer.ids)
        isOpen = entry.obstacle == nil
    }
}

extension RetentionOffer {
    /// Notes in a holder's record of an image who has offered it. Only holders are believed about other nodes.
    /// Call it before `lastUsed` is updated.
    mutating func noteSender(
        of offer: RetentionOffer, _ peer: NodeName, at time: UInt64, _ peers: RetentionPeers,
        _ suppliers: inout Suppliers
    ) {
        let isPassedOn: Bool =
            offer.isInUse == nil && offer.residentChunks == 0 && peers.holders().contains { $0.name == peer }
        let sender: UInt64 = isPassedOn ? offer.member ?? 0 : RetainedImage.member(named: peer)
        let isNew: Bool = firstUsed == nil && lastUsed == 0
        member = isNew || member == sender ? sender : 0
        firstUsed = min(isNew ? time : firstUsed ?? lastUsed, isPassedOn ? offer.firstUsed ?? .max : .max)
        if !isPassedOn {
            suppliers.note(
                WireID(manifest), on: peer,
                isWhole: offer.residentChunks >= layers.reduce(0) { $0 + UInt64($1.chunks) },
                isInUse: offer.isInUse == true, now: peers.now)
        } else if peer != peers.own.name {
            suppliers.withdraw(WireID(manifest), from: peer)
        }
    }
}
