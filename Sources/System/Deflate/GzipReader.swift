import CZlib

/// Inflates a gzip stream (RFC 1952) of any number of members piece by piece, from its start or from a point.
///
/// By default it refuses bytes behind the last member, even zeros. zlib checks the CRC-32 and size of every member that is
/// read from its start.
///
/// Memory is bounded: one piece of output, zlib's state, and the points not yet taken. After an error the reader is of
/// no more use. Not thread-safe: each value belongs to one thread.
package struct GzipReader: ~Copyable {
    /// Largest piece of output: 128 KiB. zlib copies up to 32 KiB to its window for each.
    package static let maxPiece = 128 << 10
    /// zlib's numbers for a window of 32 KiB, with a gzip header and trailer or with neither.
    static let wholeMember: Int32 = 15 + 16
    static let blocksAlone: Int32 = -15

    /// The part of a member that the next input byte belongs to.
    private enum Part {
        /// Anything that zlib reads: a whole member, or the blocks behind a point.
        case inflated
        /// The byte before a point, of which only the upper bits are needed.
        case sharedByte(bits: Int32)
        /// The CRC-32 and size of a member whose start was not read, so they cannot be checked.
        case skippedTrailer(left: Int)
        /// Bytes behind the last member.
        case ignored
    }

    private let stream: UnsafeMutablePointer<z_stream>
    private var buffer = [UInt8](repeating: 0, count: maxPiece)
    private let limit: UInt64
    private let ignoresTrailingBytes: Bool
    private var part: Part
    private var isWholeMember: Bool
    /// Input offset of the next byte.
    private var consumed: UInt64
    /// Input offset of the member's header.
    private var memberStart: UInt64

    private var points: [InflatePoint] = []
    /// Nil when no points are noted.
    private var spacing: UInt64?
    /// Output that must pass before the next point; without points, more than there can be.
    private var distance: UInt64 = .max
    /// Whether a point is due, but zlib has written a part of a code's output only.
    private var isWithinCode = false
    private var lastByte: UInt8 = 0
    /// The header of the block under way: while it is read, and when it is complete.
    private var headerReading: BlockHeader.Reading?
    private var header: BlockHeader?

    /// Output offset reached.
    package private(set) var produced: UInt64
    /// Whether the bytes fed so far end with a complete member. If not at the end of the input, the stream is cut off.
    package private(set) var isAtEnd = false

    /// Begins at the stream's start or at `point`. Refuses output beyond the offset `limit`.
    /// - Parameter ignoresTrailingBytes: the stream ends where no member begins, as it does for pigz, which containerd uses
    ///   if it is installed. The caller must then verify the output, since a damaged header looks the same.
    package init(
        from point: InflatePoint? = nil, limit: UInt64, ignoresTrailingBytes: Bool = false
    ) throws(DeflateError) {
        let point = point ?? .start
        try point.check(limit: limit)
        let stream = try Self.open(at: point)
        self.init(stream, at: point, limit: limit, ignoresTrailingBytes: ignoresTrailingBytes)
    }

    /// Must not throw: Swift 6.2 would release the properties that have initial values twice.
    private init(
        _ stream: UnsafeMutablePointer<z_stream>, at point: InflatePoint, limit: UInt64, ignoresTrailingBytes: Bool
    ) {
        self.stream = stream
        self.limit = limit
        self.ignoresTrailingBytes = ignoresTrailingBytes
        part = point.bits > 0 ? .sharedByte(bits: Int32(point.bits)) : .inflated
        isWholeMember = point.window.isEmpty
        consumed = point.firstByte
        memberStart = point.input
        produced = point.output
        header = point.header
    }

    deinit { Self.close(stream) }

    /// Takes the next input bytes, the first of them from the point's `firstByte`, and hands on their output in pieces
    /// of at most `maxPiece` bytes.
    package mutating func feed<Failure: Error>(
        _ bytes: UnsafeRawBufferPointer, _ take: (UnsafeRawBufferPointer) throws(Failure) -> Void
    ) throws {
        var rest = bytes
        var isFull = false
        while !rest.isEmpty || isFull {
            switch part {
            case .inflated:
                let written = try inflatePiece(&rest, &isFull)
                guard written > 0 else { continue }
                try buffer.withUnsafeBytes { try take(UnsafeRawBufferPointer(rebasing: $0[..<written])) }
            case .sharedByte(let bits):
                inflatePrime(stream, bits, Int32(rest[0]) >> (8 - bits))
                if headerReading != nil { headerReading = BlockHeader.Reading(after: rest[0], unused: Int(bits)) }
                consume(1, of: &rest)
                part = .inflated
            case .skippedTrailer(let left):
                let count = min(left, rest.count)
                consume(count, of: &rest)
                part = .skippedTrailer(left: left - count)
                if count == left { beginMember() }
            case .ignored: return
            }
        }
    }

    /// Begins to note points: one at the start of the stream, then one at the first code, block or member where at least
    /// `spacing` bytes of output, and at least one, have passed since the last. Call it before the first `feed`. The points
    /// depend on the stream alone, not on how it is cut. A reader from a noted point notes those after it.
    package mutating func notePoints(every spacing: UInt64) {
        self.spacing = max(1, spacing)
        distance = consumed == 0 ? 0 : max(1, spacing)
        if header == nil, !isWholeMember { headerReading = BlockHeader.Reading(after: 0, unused: 0) }
    }

    /// Returns the points found since the last call. Each holds up to 32 KiB, so call it after every `feed`.
    package mutating func takePoints() -> [InflatePoint] {
        defer { points = [] }
        return points
    }

    /// Fills the buffer as far as the input allows, or up to the next point. Returns the bytes written.
    private mutating func inflatePiece(
        _ rest: inout UnsafeRawBufferPointer, _ isFull: inout Bool
    ) throws(DeflateError) -> Int {
        // At a point that is due, zlib reads the next code without writing. The output of a code cannot be divided.
        let room = distance > 0 ? Int(min(UInt64(buffer.count), distance)) : isWithinCode ? 1 : 0
        let available = uInt(clamping: rest.count)
        stream.pointee.next_in = rest.baseAddress?.assumingMemoryBound(to: Bytef.self)
        stream.pointee.avail_in = available
        let status = buffer.withUnsafeMutableBytes { buffer in
            stream.pointee.next_out = buffer.baseAddress?.assumingMemoryBound(to: Bytef.self)
            stream.pointee.avail_out = uInt(room)
            return inflate(stream, spacing == nil ? Z_NO_FLUSH : Z_TREES)
        }
        let written = room - Int(stream.pointee.avail_out)
        let taken = Int(available - stream.pointee.avail_in)
        headerReading?.add(rest.prefix(taken))
        consume(taken, of: &rest)
        isAtEnd = false
        isFull = stream.pointee.avail_out == 0 && status != Z_STREAM_END

        // zlib refuses a wrong magic number as soon as it has both bytes.
        if ignoresTrailingBytes, status == Z_DATA_ERROR, isWholeMember, consumed - memberStart <= 2 {
            (part, isAtEnd) = (.ignored, true)
            return 0
        }
        // Z_BUF_ERROR says only that no byte was read or written.
        guard [Z_OK, Z_BUF_ERROR, Z_STREAM_END].contains(status) else {
            if status == Z_MEM_ERROR { throw DeflateError(.library, "out of memory") }
            let reason = stream.pointee.msg.map { String(cString: $0) } ?? "error \(status)"
            throw DeflateError(.badStream, "\(reason) before byte \(consumed)")
        }
        guard UInt64(written) <= limit - produced else { throw .tooLong(limit) }
        produced += UInt64(written)
        distance -= min(distance, UInt64(written))
        if spacing != nil {
            followBlocks()
            // More input is needed to find the point.
            if distance == 0, !isWithinCode { isFull = false }
        }
        if status == Z_STREAM_END {
            if isWholeMember { beginMember() } else { part = .skippedTrailer(left: 8) }
        }
        return written
    }

    /// Keeps the header of the block under way, and notes a point if one is due and can be here.
    private mutating func followBlocks() {
        // zlib.h, inflate: the number of bits not used, and flags.
        let state = Int(stream.pointee.data_type)
        let unused = state & 63
        let (isLast, isBoundary, isHeaderEnd) = (state & 64 != 0, state & 128 != 0, state & 256 != 0)
        if isBoundary {
            headerReading = isLast ? nil : BlockHeader.Reading(after: lastByte, unused: unused)
            header = nil
        } else if isHeaderEnd {
            header = headerReading?.header(unused: unused) ?? header
            headerReading = nil
        }
        guard distance == 0 else { return }
        if isBoundary {
            // The end of the last block is no place to begin.
            if !isLast { notePoint(unusedBits: unused, header: nil) }
            return
        }
        // zlib.h, inflateMark: the bits of the code that was read last and the bytes written of it, or else -1 and the
        // bytes that are left of a stored block.
        let mark = inflateMark(stream)
        let (codeBits, count) = (mark >> 16, mark & 0xFFFF)
        isWithinCode = codeBits > 0 && count > 0
        if codeBits < 0, count > 0 {
            notePoint(unusedBits: unused, header: BlockHeader(stored: count, isLast: isLast))
        } else if codeBits > 0, count == 0, let header {
            notePoint(unusedBits: unused + codeBits, header: header)
        }
    }

    private mutating func consume(_ count: Int, of rest: inout UnsafeRawBufferPointer) {
        if count > 0 { lastByte = rest[count - 1] }
        rest = UnsafeRawBufferPointer(rebasing: rest[count...])
        consumed += UInt64(count)
    }

    /// Makes ready for the header of another member, which need not come.
    private mutating func beginMember() {
        inflateReset2(stream, Self.wholeMember)
        part = .inflated
        isWholeMember = true
        memberStart = consumed
        isAtEnd = true
    }

    /// - Parameter unusedBits: number of bits between the point and the last byte that zlib has taken.
    private mutating func notePoint(unusedBits: Int, header: BlockHeader?) {
        let window = [UInt8](unsafeUninitializedCapacity: InflatePoint.maxWindow) { buffer, count in
            var size: uInt = 0
            inflateGetDictionary(stream, buffer.baseAddress, &size)
            count = Int(size)
        }
        // Behind the header nothing is written yet. The point is before the header, so that the member can be checked.
        let isStart = window.isEmpty
        points.append(
            InflatePoint(
                output: produced, input: isStart ? memberStart : consumed - UInt64(unusedBits / 8),
                bits: isStart ? 0 : UInt8(unusedBits % 8), header: isStart ? nil : header, window: window))
        distance = spacing ?? .max
    }

    /// Allocates zlib's stream, which must keep its address, and makes it ready for the bytes behind `point`.
    static func open(at point: InflatePoint) throws(DeflateError) -> UnsafeMutablePointer<z_stream> {
        let stream = UnsafeMutablePointer<z_stream>.allocate(capacity: 1)
        stream.initialize(to: z_stream())
        var status = czlib_inflate_init(stream, point.window.isEmpty ? wholeMember : blocksAlone)
        if status == Z_OK, !point.window.isEmpty {
            status = inflateSetDictionary(stream, point.window, uInt(point.window.count))
        }
        guard status == Z_OK else {
            close(stream)
            throw DeflateError(.library, "cannot create a stream: error \(status)")
        }
        if let header = point.header { begin(stream, header) }
        return stream
    }

    /// Lets zlib read the header of the block that a point is in. Whatever is wrong with it shows later.
    private static func begin(_ stream: UnsafeMutablePointer<z_stream>, _ header: BlockHeader) {
        var nothing: Bytef = 0
        let (whole, bits) = (header.bitCount / 8, Int32(header.bitCount % 8))
        header.bytes.withUnsafeBufferPointer { bytes in
            stream.pointee.next_in = bytes.baseAddress
            stream.pointee.avail_in = uInt(whole)
            withUnsafeMutablePointer(to: &nothing) { output in
                stream.pointee.next_out = output
                inflate(stream, Z_NO_FLUSH)
            }
        }
        if bits > 0 { inflatePrime(stream, bits, Int32(header.bytes[whole])) }
    }

    static func close(_ stream: UnsafeMutablePointer<z_stream>) {
        inflateEnd(stream)
        stream.deallocate()
    }
}
