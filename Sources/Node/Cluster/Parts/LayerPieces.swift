/// The pieces into which nodes divide a compressed blob: docs/internals/formats/peer-protocol.md,
/// "Full pulls among peers".
package enum LayerPieces {
    /// Bytes per piece. A layer ends with a shorter one.
    package static let size: UInt64 = 4 << 20
    /// Limit of the size of a blob that is divided. It bounds the tables for a size that a manifest merely claims.
    package static let maxBlobSize: UInt64 = 256 << 30

    package static func count(in bytes: UInt64) -> Int { Int(bytes / size + min(1, bytes % size)) }

    package static func range(of number: Int, in bytes: UInt64) -> Range<UInt64> {
        let start: UInt64 = UInt64(number) * size
        return start..<start + min(size, bytes - start)
    }
}
