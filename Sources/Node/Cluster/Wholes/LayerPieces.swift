import ChunkModel
import Integrity
import OCISpec

/// The compressed layers of an ordinary image in pieces, which nodes that pull the image divide among themselves:
/// docs/internals/formats/lazy.md, "Full pulls among peers". A value.
package struct LayerPieces: Sendable {
    /// Bytes per piece. A layer ends with a shorter one.
    package static let size: UInt64 = 4 << 20

    package struct Piece: Sendable {
        /// The digest of the compressed layer.
        package let layer: Digest
        package let layerSize: UInt64
        /// Its place in the layer.
        package let range: Range<UInt64>
        /// Its place in a file that has all layers, one after the other.
        package let offset: UInt64
    }

    package let all: [Piece]
    /// The size of all layers in bytes.
    package let totalSize: UInt64
    private let first: [Digest: Int]

    /// Takes the layers in the manifest's order. A layer that is there twice counts once. Nil when they have more than
    /// `limit` bytes.
    package init?(_ layers: [Descriptor], limit: UInt64) {
        var (all, first): ([Piece], [Digest: Int]) = ([], [:])
        var offset: UInt64 = 0
        for layer in layers where first[layer.digest] == nil {
            guard layer.size <= limit - offset else { return nil }
            first[layer.digest] = all.count
            for begin in stride(from: 0, to: layer.size, by: Int(Self.size)) {
                let range = begin..<min(layer.size, begin + Self.size)
                all.append(Piece(layer: layer.digest, layerSize: layer.size, range: range, offset: offset))
                offset += UInt64(range.count)
            }
        }
        (self.all, self.first, totalSize) = (all, first, offset)
    }

    /// The number of the piece that begins at this place of a layer.
    package func number(of layer: Digest, at begin: UInt64) -> Int? {
        guard let first = first[layer] else { return nil }
        let number = first + Int(begin / Self.size)
        guard all.indices.contains(number), all[number].layer == layer else { return nil }
        return number
    }

    /// The pieces as peers ask for them. Their digests say which pieces they are, and nothing of their bytes.
    var descriptors: [Descriptor] {
        all.map { piece in
            let number = UInt32(truncatingIfNeeded: piece.range.lowerBound / Self.size)
            return Descriptor(
                mediaType: "", digest: WireID.piece(number, of: piece.layer), size: UInt64(piece.range.count))
        }
    }
}
