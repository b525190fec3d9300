import ChunkCore
import Integrity

/// A file of a model as peers know it: docs/internals/formats/peer-protocol.md, "Files of models". A value.
package struct SharedFile: Sendable {
    package let content: FileContent
    package let layer: Digest
    package let parts: PartSet

    /// - Parameter key: nil for a public file.
    package init(_ content: FileContent, key: ManifestKey?) {
        self.content = content
        layer = content.layerID
        parts = PartSet(file: layer, size: content.size, key: key)
    }

    package func range(of piece: Int) -> Range<UInt64> { LayerPieces.range(of: piece, in: content.size) }

    func chunks(of piece: Int) -> ClosedRange<Int> {
        let range: Range<UInt64> = range(of: piece)
        return Int(range.lowerBound) / FileContent.chunkSize...Int(range.upperBound - 1) / FileContent.chunkSize
    }
}
