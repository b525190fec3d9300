import OCISpec

/// The pieces into which nodes divide a compressed blob: docs/internals/formats/lazy.md, "Full pulls among peers". A value
/// numbers those of all layers of an image, as releases up to 0.4.0 request them.
package struct LayerPieces: Sendable {
    /// Bytes per piece. A layer ends with a shorter one.
    package static let size: UInt64 = 4 << 20
    /// Limit of the size of a blob that is divided. It bounds the tables for a size that a manifest merely claims.
    package static let maxBlobSize: UInt64 = 256 << 30

    package static func count(in bytes: UInt64) -> Int { Int(bytes / size + min(1, bytes % size)) }

    package static func range(of number: Int, in bytes: UInt64) -> Range<UInt64> {
        let start: UInt64 = UInt64(number) * size
        return start..<start + min(size, bytes - start)
    }

    /// Each digest once.
    package private(set) var layers: [Descriptor] = []
    /// Each piece with its number in its layer.
    package private(set) var all: [(layer: Descriptor, number: Int)] = []

    /// Takes the layers in the manifest's order. Nil when they have more than `maxBlobSize` bytes.
    package init?(_ listed: [Descriptor]) {
        var room: UInt64 = Self.maxBlobSize
        for layer in listed where !layers.contains(where: { $0.digest == layer.digest }) {
            guard layer.size <= room else { return nil }
            room -= layer.size
            layers.append(layer)
            all += (0..<Self.count(in: layer.size)).map { (layer, $0) }
        }
    }
}
