import ChunkCore
import Integrity
import OCISpec

/// The compressed layers of an OCI image in pieces, which nodes that pull the image divide among themselves:
/// docs/internals/formats/lazy.md, "Full pulls among peers". A value.
package struct LayerPieces: Sendable {
    /// Bytes per piece. A layer ends with a shorter one.
    package static let size: UInt64 = 4 << 20

    package struct Piece: Sendable {
        /// The digest of the compressed layer.
        package let layer: Digest
        /// Its number and its place in the layer.
        package let number: Int
        package let range: Range<UInt64>
        /// Its place in a file that has all layers, one after the other.
        package let offset: UInt64
    }

    package static func count(in bytes: UInt64) -> Int { Int(bytes / size + min(1, bytes % size)) }

    package static func range(of number: Int, in bytes: UInt64) -> Range<UInt64> {
        let start: UInt64 = UInt64(number) * size
        return start..<start + min(size, bytes - start)
    }

    /// Each digest once.
    package private(set) var layers: [Descriptor] = []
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
            self.layers.append(layer)
            for number in 0..<Self.count(in: layer.size) {
                let range = Self.range(of: number, in: layer.size)
                all.append(Piece(layer: layer.digest, number: number, range: range, offset: offset))
                offset += UInt64(range.count)
            }
        }
        (self.all, self.first, totalSize) = (all, first, offset)
    }

    /// The number that a piece of a layer has in the image.
    package func number(_ piece: Int, of layer: Digest) -> Int? { first[layer].map { $0 + piece } }

    /// The pieces as peers ask for them. Their digests say which pieces they are, and nothing of their bytes.
    var descriptors: [Descriptor] {
        all.map {
            Descriptor(
                mediaType: "", digest: WireID.piece(UInt32($0.number), of: $0.layer), size: UInt64($0.range.count))
        }
    }
}
