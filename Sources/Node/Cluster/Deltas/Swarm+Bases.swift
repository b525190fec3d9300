import ChunkCore
import FetchScheduling
import Integrity
import PeerNetwork

// A blob as the base of deltas, on either side of a request.
extension Swarm {
    /// The id that a peer is most likely to know too. That of a private image is known only to nodes with that image.
    var commonID: WireID { (ids.first { $0.kind != .privateImage } ?? ids[0]).id }

    /// Shows that `asker` could request each of these chunks from `supplier`. Nil for an unknown id or chunk.
    func proof(of lists: [[Int]], in id: WireID, asker: NodeName, supplier: NodeName) -> WireID? {
        var message: [UInt8] = Array("chunkd bases 1\0".utf8)
        for chunk in Set(lists.joined()).sorted() {
            guard let name: WireID = name(of: chunk, in: id, asker: asker, supplier: supplier) else { return nil }
            message += name.rawBytes
        }
        return WireID(SHA256.hash(message))
    }

    /// The bytes of each list whose chunks are all resident, by its position.
    func bases(_ lists: [[Int]]) -> [Int: DeltaBase] {
        guard let file else { return [:] }
        var bases: [Int: DeltaBase] = [:]
        for (position, list) in lists.enumerated() where list.allSatisfy(isResident) {
            bases[position] = DeltaBase(file, ranges: list.map { layout.index[$0].range })
        }
        return bases
    }
}

extension SharedBlobTable {
    /// The bases of a request that are here. An unknown blob and a wrong proof look the same as missing chunks.
    func bases(of request: ChunkRequest, from peer: NodeName) -> [Int: DeltaBase] {
        guard let offer: DeltaOffer = request.deltas, let swarm: Swarm = byID[offer.blob].flatMap({ swarms[$0] }),
            swarm.proof(of: offer.bases, in: offer.blob, asker: peer, supplier: own) == offer.proof
        else { return [:] }
        return swarm.bases(offer.bases)
    }
}
