import ChunkModel
import ChunkResolution
import Integrity
import PeerNetwork

/// A file of a model as peers know it: docs/internals/formats/peer-protocol.md, "Files of models". A value.
package struct SharedFile: Sendable {
    /// Number of fetch trees per file. Only their roots contact the origin, which bounds the requests that count
    /// toward the Hub's rate limit, whatever the cluster's size.
    private static let trees: Int = 16
    /// Time for one piece from all peers. It includes the wait for a connection behind the other pieces.
    private static let pieceTime: Duration = .seconds(60)

    package let content: FileContent
    package let layer: Digest
    let id: WireID
    private let key: ManifestKey?

    /// - Parameter key: nil for a public file.
    package init(_ content: FileContent, key: ManifestKey?) {
        (self.content, self.key) = (content, key)
        layer = content.layerID
        id = WireID.layers(layer, key: key)
    }

    package var pieceCount: Int { LayerPieces.count(in: content.size) }

    package func range(of piece: Int) -> Range<UInt64> { LayerPieces.range(of: piece, in: content.size) }

    func chunks(of piece: Int) -> ClosedRange<Int> {
        let range: Range<UInt64> = range(of: piece)
        return Int(range.lowerBound) / FileContent.chunkSize...Int(range.upperBound - 1) / FileContent.chunkSize
    }

    func tree(of piece: Int) -> UInt64 { UInt64(piece % Self.trees) }

    package func part(_ piece: Int) -> PeerPart {
        PeerPart(
            kind: .piece, id: id, number: piece, count: pieceCount, key: key,
            digest: WireID.piece(UInt32(piece), of: layer),
            size: UInt64(range(of: piece).count), tree: tree(of: piece), timeLimit: Self.pieceTime)
    }

    /// The piece that a request names; nil if the name is not valid between these two nodes.
    func piece(in asked: PartRequest, asker: NodeName, holder: NodeName) -> Int? {
        guard let piece = asked.at, (0..<pieceCount).contains(piece) else { return nil }
        return part(piece).request(asker: asker, holder: holder).part == asked.part ? piece : nil
    }
}

/// A download whose pieces peers may request. Thread-safe; must not block.
package protocol FileSupplier: Sendable {
    var file: SharedFile { get }
    var phase: FilePhase { get }
    /// Bit n % 8 of byte n / 8: piece n is here.
    var residency: [UInt8] { get }
    /// The arguments are those of `WholeSupplier`.
    func piece(_ number: Int, mayFetch: Bool, wait: Duration) async -> WholeAnswer
}

/// The phases of a download, from the least useful for peers to the most.
package enum FilePhase: Comparable, Sendable {
    case abandoned
    /// It waits for other files, and fetches only the pieces that peers request.
    case queued
    case running
    /// It is verified, and its pull ended at this time.
    case released(ContinuousClock.Instant)
    case verified
}
