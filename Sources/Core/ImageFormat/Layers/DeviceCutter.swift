import ChunkCore

/// Puts file data on a device, each piece at its place, and cuts the device into chunks.
///
/// The device is cut where its content says and where large files begin and end, as every blob of chunkd
/// (docs/internals/formats/image.md, "Chunks"). An edge counts up to `ContentChunker.Parameters.min` bytes before it, so cuts are
/// made that much later than bytes come. At most one chunk and this distance are in memory. A value belongs to one
/// thread.
package struct DeviceCutter {
    private static let blockSize = UInt64(Limits.blockSize)

    private var chunker: ContentChunker
    /// Bytes of the device from `start` on.
    private var pending: [UInt8] = []
    private var start: UInt64 = 0
    /// Bytes of `pending` that the chunker has seen.
    private var seen = 0
    private var lastEdge: UInt64 = 0

    package init(_ parameters: ContentChunker.Parameters = .standard) { chunker = ContentChunker(parameters) }

    /// Begins a piece of one file. Pieces come in ascending order. Bytes between them are zeros.
    package mutating func begin(_ piece: Range<UInt64>) {
        fill(to: piece.lowerBound)
        guard piece.count >= chunker.parameters.min else { return }
        lastEdge = (piece.upperBound + Self.blockSize - 1) / Self.blockSize * Self.blockSize
        chunker.add(edge: piece.lowerBound / Self.blockSize * Self.blockSize)
        chunker.add(edge: lastEdge)
    }

    /// Adds the next bytes of the piece, and passes on the chunks that end with them.
    package mutating func append(
        _ bytes: UnsafeRawBufferPointer, chunk: (UnsafeRawBufferPointer) throws -> Void
    ) throws {
        pending.append(contentsOf: bytes)
        // No other edge can lie between those of a long piece.
        let known = lastEdge > start ? Int(lastEdge - start) : 0
        try cut(min(pending.count, max(known, pending.count - chunker.parameters.min)), chunk)
    }

    /// Ends the device with a whole block.
    package mutating func finish(chunk: (UnsafeRawBufferPointer) throws -> Void) throws {
        let end = start + UInt64(pending.count)
        fill(to: (end + Self.blockSize - 1) / Self.blockSize * Self.blockSize)
        try cut(pending.count, chunk)
        guard chunker.finish() != nil else { return }
        try pending.withUnsafeBytes { try chunk($0) }
        pending = []
    }

    private mutating func fill(to offset: UInt64) {
        let missing = Int(offset - start) - pending.count
        if missing > 0 { pending.append(contentsOf: repeatElement(0, count: missing)) }
    }

    /// Lets the chunker see whole blocks up to `limit`.
    private mutating func cut(_ limit: Int, _ chunk: (UnsafeRawBufferPointer) throws -> Void) throws {
        let whole = limit / Limits.blockSize * Limits.blockSize
        guard whole > seen else { return }
        var first = 0
        try pending.withUnsafeBytes { raw in
            var ends: [UInt64] = []
            chunker.feed(UnsafeRawBufferPointer(rebasing: raw[seen..<whole])) { ends.append($0) }
            for end in ends {
                try chunk(UnsafeRawBufferPointer(rebasing: raw[first..<Int(end - start)]))
                first = Int(end - start)
            }
        }
        pending.removeFirst(first)
        seen = whole - first
        start += UInt64(first)
    }
}
