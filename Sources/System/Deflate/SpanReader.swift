import CIsal

/// Inflates a gzip stream from a point, as `GzipReader` does, but more than twice as fast. It notes no points.
///
/// ISA-L reads the rest of the member that the point is in. `GzipReader` reads all members from their start, and checks
/// them. After an error the reader is of no more use. Not thread-safe: each value belongs to one thread.
package struct SpanReader: ~Copyable {
    /// Input bytes that this reader may need beyond those that `GzipReader` needs for the same output. ISA-L decodes up
    /// to three codes at once, and waits for the last of them.
    package static let lookahead: UInt64 = 8
    /// Limit of input bytes per call of ISA-L, whose counters have 32 bits.
    private static let maxInput = 1 << 20
    /// Size of a member's CRC-32 and length. They cannot be checked, since the member's start was not read.
    private static let trailerSize = 8

    private let point: InflatePoint
    private let limit: UInt64
    private let ignoresTrailingBytes: Bool
    private var buffer: [UInt8] = []
    private var produced: UInt64
    /// The stream of ISA-L, from the first input byte to the member's last block.
    private var stream: OpaquePointer?
    /// Bytes of the trailer that have not come yet; nil before the trailer.
    private var trailerLeft: Int?
    /// Reads the members behind the point.
    private var members: GzipReader?

    /// Begins at `point`. Refuses output beyond the offset `limit`.
    /// - Parameter ignoresTrailingBytes: as for `GzipReader`.
    package init(from point: InflatePoint, limit: UInt64, ignoresTrailingBytes: Bool = false) throws(DeflateError) {
        try point.check(limit: limit)
        members =
            point.window.isEmpty
            ? try GzipReader(from: point, limit: limit, ignoresTrailingBytes: ignoresTrailingBytes) : nil
        self.point = point
        self.limit = limit
        self.ignoresTrailingBytes = ignoresTrailingBytes
        produced = point.output
    }

    deinit { free(UnsafeMutableRawPointer(stream)) }

    /// Takes the next input bytes, the first of them from the point's `firstByte`, and hands on their output in pieces
    /// of at most `GzipReader.maxPiece` bytes.
    package mutating func feed(_ bytes: UnsafeRawBufferPointer, _ take: (UnsafeRawBufferPointer) throws -> Void) throws
    {
        var rest = bytes[...]
        while !rest.isEmpty {
            if members != nil {
                try members?.feed(UnsafeRawBufferPointer(rebasing: rest), take)
                return
            } else if trailerLeft == 0 {
                let start = InflatePoint(output: produced, input: 0, bits: 0, window: [])
                members = try GzipReader(from: start, limit: limit, ignoresTrailingBytes: ignoresTrailingBytes)
            } else if let left = trailerLeft {
                trailerLeft = left - min(left, rest.count)
                rest = rest.dropFirst(left)
            } else if stream == nil {
                try begin(sharedByte: point.bits > 0 ? rest.removeFirst() : 0, take)
            } else {
                let piece = rest.prefix(Self.maxInput)
                rest = rest.dropFirst(try inflate(UnsafeRawBufferPointer(rebasing: piece), take))
            }
        }
    }

    /// Lets ISA-L read all that comes before the first whole input byte: the block's header, and the needed bits of the
    /// byte before.
    private mutating func begin(sharedByte: UInt8, _ take: (UnsafeRawBufferPointer) throws -> Void) throws {
        let header = point.header ?? BlockHeader(bytes: [], bitCount: 0)
        let count = header.bitCount + Int(point.bits)
        // The bits are moved to the end of their bytes, since stored blocks begin at the bytes of the input.
        let gap = (8 - count % 8) % 8
        var bytes = [UInt8](repeating: 0, count: (gap + count) / 8)
        for bit in 0..<header.bitCount {
            bytes[(gap + bit) / 8] |= (header.bytes[bit / 8] >> (bit % 8) & 1) << ((gap + bit) % 8)
        }
        if point.bits > 0 { bytes[bytes.count - 1] |= sharedByte & (0xFF << (8 - point.bits)) }
        let first = gap > 0 ? bytes.removeFirst() >> gap : 0
        stream = cisal_begin(point.window, UInt32(point.window.count), first, Int32(count % 8))
        guard stream != nil else { throw DeflateError(.library, "out of memory") }
        buffer = [UInt8](repeating: 0, count: GzipReader.maxPiece)
        guard !bytes.isEmpty else { return }
        let used = try bytes.withUnsafeBytes { try inflate($0, take) }
        guard used == bytes.count else { throw DeflateError(.badPoint, "the stream ends in the header of a point") }
    }

    /// Inflates until the input is used up or the member's last block ends. Returns the number of bytes used.
    private mutating func inflate(
        _ bytes: UnsafeRawBufferPointer, _ take: (UnsafeRawBufferPointer) throws -> Void
    ) throws -> Int {
        var used = 0
        while true {
            let step = buffer.withUnsafeMutableBytes { [stream] out in
                cisal_inflate(
                    stream, bytes.baseAddress?.advanced(by: used), UInt32(bytes.count - used), out.baseAddress,
                    UInt32(out.count))
            }
            guard step.status >= 0 else {
                throw DeflateError(.badStream, "error \(step.status) of ISA-L behind byte \(point.input)")
            }
            let (written, before) = (Int(step.written), used)
            guard UInt64(written) <= limit - produced else { throw DeflateError.tooLong(limit) }
            produced += UInt64(written)
            used = bytes.count - Int(step.unread)
            if written > 0 { try buffer.withUnsafeBytes { try take(UnsafeRawBufferPointer(rebasing: $0[..<written])) } }
            if step.is_finished {
                // ISA-L may have taken bytes of the trailer from earlier input.
                trailerLeft = max(0, Self.trailerSize + min(0, used))
                return max(0, used)
            }
            if used == bytes.count, written < buffer.count { return used }
            guard written > 0 || used > before else { throw DeflateError(.library, "ISA-L makes no progress") }
        }
    }
}
