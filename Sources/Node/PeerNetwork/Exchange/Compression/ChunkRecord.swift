import HTTPTransfer

/// The header that precedes each chunk of an encoded response: docs/internals/formats/peer-protocol.md.
package struct ChunkRecord: Sendable, Equatable {
    package enum Encoding: UInt8, Sendable {
        case raw = 0
        /// One frame, which is shorter than the chunk.
        case zstd = 1
        /// The same, with the chunk's bases in the `DeltaOffer` as its prefix.
        case delta = 2
    }

    package static let headerBytes: Int = 4

    package let encoding: Encoding
    /// Bytes of the payload. 24 bits hold the largest chunk.
    package let length: Int

    package init(_ encoding: Encoding, length: Int) {
        self.encoding = encoding
        self.length = length
    }

    /// Nil unless it can stand for a chunk of `size` bytes.
    init?(header: UInt32, size: Int) {
        guard let encoding = Encoding(rawValue: UInt8(header & 0xFF)) else { return nil }
        self.init(encoding, length: Int(header >> 8))
        guard length > 0, encoding == .raw ? length == size : length < size else { return nil }
    }

    /// It is sent in little-endian order.
    package var header: UInt32 { UInt32(length) << 8 | UInt32(encoding.rawValue) }
}

/// Splits an encoded response into its records, piece by piece. It buffers no payload. A value.
package struct RecordReader: Sendable {
    /// A header does not fit its chunk or the request, or follows the last chunk.
    package struct Malformed: Error {}

    private let sizes: [Int]
    private let takesDeltas: Bool
    private var records: Int = 0
    private var header: (bits: UInt32, count: Int) = (0, 0)
    private var current: (record: ChunkRecord, left: Int)?
    /// Bytes that were read from a piece which was then refused. They will be offered again.
    private var taken: Int = 0
    /// The size of the chunks whose records are complete.
    package private(set) var rawBytes: UInt64 = 0

    /// `sizes` are those of the requested chunks.
    package init(sizes: [Int], takesDeltas: Bool = false) { (self.sizes, self.takesDeltas) = (sizes, takesDeltas) }

    /// Whether a record has begun and not ended.
    package var isWithinRecord: Bool { current != nil || header.count > 0 }

    /// Hands the payload in `piece` to `take`, one record at a time. After `.pause`, the piece must be offered again.
    package mutating func read(
        _ piece: UnsafeRawBufferPointer, _ take: (UnsafeRawBufferPointer, ChunkRecord) -> SinkDecision
    ) throws(Malformed) -> SinkDecision {
        var offset: Int = min(taken, piece.count)
        taken -= offset
        while offset < piece.count {
            guard let (record, left) = current else {
                try readHeader(piece[offset])
                offset += 1
                continue
            }
            let count: Int = min(left, piece.count - offset)
            let decision = take(UnsafeRawBufferPointer(rebasing: piece[offset..<offset + count]), record)
            if decision == .pause { taken += offset }
            guard decision == .continue else { return decision }
            offset += count
            current = count < left ? (record, left - count) : nil
            if current == nil {
                rawBytes += UInt64(sizes[records])
                records += 1
            }
        }
        return .continue
    }

    private mutating func readHeader(_ byte: UInt8) throws(Malformed) {
        guard records < sizes.count else { throw Malformed() }
        let bits: UInt32 = header.bits | UInt32(byte) << UInt32(8 * header.count)
        guard header.count + 1 == ChunkRecord.headerBytes else { return header = (bits, header.count + 1) }
        guard let record = ChunkRecord(header: bits, size: sizes[records]), takesDeltas || record.encoding != .delta
        else {
            throw Malformed()
        }
        header = (0, 0)
        current = (record, record.length)
    }
}
