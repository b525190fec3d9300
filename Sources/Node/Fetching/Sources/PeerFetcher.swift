import Catalogue
import ChunkCore
import FetchScheduling

/// The engine's access to peers. An implementation keeps the `PeerSelector` and the `ContentIndex`, and tells them the
/// result of each request before its exchange returns, since the engine asks for a new plan right after. Thread-safe.
package protocol PeerFetcher: ChunkSource {
    /// Chooses the peers to ask for chunks of one blob, with one plan per chunk. It runs on the engine's thread and
    /// must not block.
    func plan(_ chunks: [(chunk: Int, rank: FetchRank)], of blob: BlobKey, layout: BlobLayout) -> [PeerSelector.Plan]

    /// Whether a live peer, or the holders together, are known to have all of a blob. Never blocks.
    func knowsCompleteCopy(of blob: BlobKey) -> Bool

    /// Tells a peer that it sent wrong bytes for this chunk, and asks it for nothing more. Never blocks.
    func complain(to peer: NodeName, of blob: BlobKey, chunk: Int)

    /// Notes that readers have left a peer which sent only so many bytes per second. Never blocks.
    func noteOutrun(_ peer: NodeName, rate: Double)

    /// Notes that the gate has the blob with these chunks: bit n%8 of byte n/8 is chunk n. The handle is valid on
    /// `connection` only: on another it may stand for another blob. Never blocks.
    func attached(_ blob: BlobKey, handle: UInt32, on connection: GateConnection, residency: [UInt8])
    /// Tells waiting peers that a chunk has become resident, or could not be fetched. Never blocks.
    func noteResident(_ blob: BlobKey, _ chunk: Int)
    func noteFailed(_ blob: BlobKey, _ chunk: Int)
}
