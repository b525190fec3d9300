import ChunkCore
import Cluster
import Concurrency
import LinuxSystem
import OCISpec

/// Replaces a spool for which the disk has no room: it takes pieces from peers, and gives them none. Thread-safe.
final class UnkeptPieces: PieceStore, PartProvider {
    let parts: PartSet
    let isLost: Bool = false
    private let pieces: LayerPieces
    private let latePieces = Monitor<Int>(0)

    /// Nil unless the unit has the blob with this size.
    init?(_ blob: Descriptor, of unit: LayerExchange.Unit) {
        guard let pieces = LayerPieces(unit.layers, limit: LayerExchange.maxUnitBytes),
            pieces.layers.contains(where: { $0.digest == blob.digest && $0.size == blob.size })
        else { return nil }
        self.pieces = pieces
        parts = PartSet(unit.name, pieces, key: unit.key, isOfLayer: unit.isOfLayer, hasOneTree: unit.ignoresRanges)
    }

    var waitsForPeers: Bool { latePieces.withLock { $0 < LayerSpool.maxLatePieces } }
    func noteLatePiece() { latePieces.withLock { $0 += 1 } }
    func part(_ number: Int, of blob: Digest) -> PeerPart? { pieces.number(number, of: blob).map(parts.part) }
    func keep(_ number: Int, of blob: Digest, from buffer: File, isRequested: Bool) -> PieceTable.Location? { nil }
    func note(_ number: Int, of blob: Digest, isHere: Bool) {}

    var residency: PartResidency { PartResidency(.queued, count: parts.count) }
    func read(_ number: Int, mayFetch: Bool, wait: Duration) -> PartAnswer { .absent }
    func handleComplaint(about number: Int, from peer: NodeName) {}
}
