import CIsal

/// Inflates a gzip stream from its start or from a point. It accepts the same streams as `GzipReader` and is about twice
/// as fast, but cannot choose the exact offsets of its points.
///
/// zlib reads all headers, and ISA-L decodes one block at a time. The CRC-32 and size of every member that is read from
/// its start are checked. After an error the reader is of no more use. Not thread-safe: each value belongs to one thread.
package struct SpanReader: ~Copyable {
    package typealias Sink = (UnsafeRawBufferPointer) throws -> Void

    /// Input bytes that this reader may need beyond those that `GzipReader` needs for the same output. ISA-L decodes up
    /// to three codes at once, and waits for the last of them.
    package static let lookahead: UInt64 = 8
    /// Limit of input bytes per call of a library, whose counters have 32 bits.
    private static let maxInput = 1 << 20

    /// The part of a member that the next input byte belongs to.
    private enum Part {
        /// The point at which the reader begins, within a member.
        case entry(bits: Int, header: BlockHeader?)
        case memberHeader(start: UInt64)
        case blockHeader(BlockHeader.Reading)
        case codes(BlockHeader)
        case stored(left: Int)
        /// The CRC-32 and the size, four bytes each.
        case trailer(left: Int)
        /// Bytes behind the last member.
        case ignored
    }

    private let limit: UInt64
    private let ignoresTrailingBytes: Bool
    /// Does all the work if ISA-L is not used.
    private var fallback: GzipReader?
    private let headers: HeaderReader
    private let stream: OpaquePointer
    /// The member's latest output is the first `filled` bytes.
    private let buffer: UnsafeMutableRawBufferPointer
    private var filled: Int
    private var part: Part
    private var isLastBlock = false
    /// What the trailer must say; nil if the member's start was not read.
    private var expected: (crc: UInt32, size: UInt32)?
    /// Offsets of the next byte in the input and in the output.
    private var consumed: UInt64
    private var produced: UInt64
    /// The last four input bytes, little-endian.
    private var lastWord: UInt32 = 0

    private var points: [InflatePoint] = []
    private var spacing: UInt64 = 0
    /// Output offset at which a point is due.
    private var nextPoint: UInt64 = .max

    /// Begins at `point`. Refuses output beyond the offset `limit`.
    /// - Parameter ignoresTrailingBytes: as for `GzipReader`.
    package init(
        from point: InflatePoint, limit: UInt64, ignoresTrailingBytes: Bool = false,
        usesISAL: Bool = SpanReader.isISALUsable
    ) throws(DeflateError) {
        try point.check(limit: limit)
        var fallback: GzipReader?
        if !usesISAL {
            fallback = try GzipReader(from: point, limit: limit, ignoresTrailingBytes: ignoresTrailingBytes)
        }
        let headers = try HeaderReader()
        guard let stream = cisal_create() else { throw DeflateError(.library, "out of memory") }
        self.init(stream, headers, fallback, at: point, limit: limit, ignoresTrailingBytes: ignoresTrailingBytes)
    }

    /// Must not throw: Swift 6.2 would release the properties that have initial values twice.
    private init(
        _ stream: OpaquePointer, _ headers: consuming HeaderReader, _ fallback: consuming GzipReader?,
        at point: InflatePoint, limit: UInt64, ignoresTrailingBytes: Bool
    ) {
        self.fallback = fallback
        self.headers = headers
        self.stream = stream
        self.limit = limit
        self.ignoresTrailingBytes = ignoresTrailingBytes
        buffer = .allocate(byteCount: 2 * GzipReader.maxPiece, alignment: 64)
        filled = point.window.count
        part =
            point.window.isEmpty
            ? .memberHeader(start: point.input) : .entry(bits: Int(point.bits), header: point.header)
        consumed = point.firstByte
        produced = point.output
        buffer.copyBytes(from: point.window)
    }

    deinit {
        free(UnsafeMutableRawPointer(stream))
        buffer.deallocate()
    }

    /// Takes the next input bytes, the first of them from the point's `firstByte`, and hands on their output in pieces
    /// of at most `GzipReader.maxPiece` bytes.
    package mutating func feed(_ bytes: UnsafeRawBufferPointer, _ take: Sink) throws {
        if fallback != nil {
            try fallback?.feed(bytes, take)
            return
        }
        let start = consumed
        while consumed - start < bytes.count {
            let rest = UnsafeRawBufferPointer(rebasing: bytes[Int(consumed - start)...].prefix(Self.maxInput))
            switch part {
            case .entry(let bits, let header): try enter(bits: bits, header, rest, take)
            case .memberHeader(let start): try readMemberHeader(from: start, rest)
            case .blockHeader(let reading): try readBlockHeader(reading, rest, take)
            case .codes(let header): try decode(header, rest, take)
            case .stored(let left): try copy(left, rest, take)
            case .trailer(let left): try readTrailer(left, rest)
            case .ignored: return
            }
        }
    }

    /// Begins to note points: one at the start, then one wherever a block or the input of a `feed` ends and at least
    /// `spacing` bytes of output, and at least one, have passed since the last. Call it before the first `feed`.
    package mutating func notePoints(every spacing: UInt64) {
        fallback?.notePoints(every: spacing)
        self.spacing = max(1, spacing)
        nextPoint = produced
    }

    /// Returns the points found since the last call. Each holds up to 32 KiB, so call it after every `feed`.
    package mutating func takePoints() -> [InflatePoint] { fallback?.takePoints() ?? exchange(&points, with: []) }

    // MARK: - Members

    private mutating func enter(bits: Int, _ header: BlockHeader?, _ input: UnsafeRawBufferPointer, _ take: Sink) throws
    {
        let rest = consume(bits > 0 ? 1 : 0, of: input)
        guard let header else { return endBlock(unusedBits: bits) }
        try beginBlock(header, unusedBits: bits, rest, take)
    }

    private mutating func readMemberHeader(from start: UInt64, _ input: UnsafeRawBufferPointer) throws {
        let step = headers.read(input)
        consume(step.taken, of: input)
        switch step.outcome {
        case .incomplete: break
        case .invalid(let reason):
            // zlib refuses a wrong magic number as soon as it has both bytes.
            guard ignoresTrailingBytes, consumed - start <= 2 else { throw damage(reason) }
            part = .ignored
        case .complete:
            filled = 0
            expected = (crc: 0, size: 0)
            isLastBlock = false
            // The point is before the header, so that the member can be checked.
            if produced >= nextPoint { add(InflatePoint(output: produced, input: start, bits: 0, window: [])) }
            endBlock(unusedBits: 0)
        }
    }

    private mutating func readTrailer(_ left: Int, _ input: UnsafeRawBufferPointer) throws {
        consume(1, of: input)
        part = .trailer(left: left - 1)
        if left == 5, let expected, lastWord != expected.crc { throw damage("incorrect data check") }
        guard left == 1 else { return }
        if let expected, lastWord != expected.size { throw damage("incorrect length check") }
        headers.beginMember()
        part = .memberHeader(start: consumed)
    }

    // MARK: - Blocks

    private mutating func readBlockHeader(_ begun: BlockHeader.Reading, _ input: UnsafeRawBufferPointer, _ take: Sink)
        throws
    {
        let step = headers.read(input)
        var reading = begun
        reading.add(input.prefix(step.taken))
        let rest = consume(step.taken, of: input)
        switch step.outcome {
        case .incomplete: part = .blockHeader(reading)
        case .invalid(let reason): throw damage(reason)
        case .complete(let unused): try beginBlock(reading.header(unused: unused), unusedBits: unused, rest, take)
        }
    }

    private mutating func beginBlock(
        _ header: BlockHeader, unusedBits: Int, _ input: UnsafeRawBufferPointer, _ take: Sink
    ) throws {
        isLastBlock = header.isLast
        if let count = header.storedCount { return try copy(count, input, take) }
        guard
            cisal_begin_block(
                stream, header.bytes, UInt32(clamping: header.bitCount), window.baseAddress, UInt32(window.count),
                lastByte >> (8 - unusedBits), Int32(unusedBits))
        else { throw damage("invalid block header") }
        part = .codes(header)
        // Even without further input, since the unused bits may hold codes.
        try decode(header, input, take)
    }

    /// Decodes until the input is used up or the block ends.
    private mutating func decode(_ header: BlockHeader, _ input: UnsafeRawBufferPointer, _ take: Sink) throws {
        var taken = 0
        while true {
            let room = makeRoom()
            let step = cisal_inflate(
                stream, input.baseAddress?.advanced(by: taken), UInt32(input.count - taken), room.baseAddress)
            guard step.status >= 0 else {
                throw DeflateError(.badStream, "invalid code or distance after byte \(consumed)")
            }
            taken += Int(step.taken)
            try emit(Int(step.written), take)
            let unused = Int(step.unused_bits)
            if step.is_finished {
                // A block that ended in earlier input would have been finished then.
                guard unused / 8 <= taken else { throw DeflateError(.library, "ISA-L has missed the end of a block") }
                consume(taken - unused / 8, of: input)
                return endBlock(unusedBits: unused % 8)
            }
            if taken == input.count, !step.is_full {
                consume(taken, of: input)
                return notePoint(unusedBits: unused, header: header)
            }
            guard step.written > 0 || step.taken > 0 else { throw DeflateError(.library, "ISA-L makes no progress") }
        }
    }

    /// Copies from a stored block, which is smaller than a piece.
    private mutating func copy(_ left: Int, _ input: UnsafeRawBufferPointer, _ take: Sink) throws {
        let count = min(left, input.count)
        makeRoom().copyMemory(from: UnsafeRawBufferPointer(rebasing: input[..<count]))
        consume(count, of: input)
        try emit(count, take)
        guard count < left else { return endBlock(unusedBits: 0) }
        part = .stored(left: left - count)
        notePoint(unusedBits: 0, header: BlockHeader(stored: left - count, isLast: isLastBlock))
    }

    private mutating func endBlock(unusedBits: Int) {
        if isLastBlock {
            part = .trailer(left: 8)
        } else {
            headers.beginBlock(bits: lastByte >> (8 - unusedBits), count: unusedBits)
            part = .blockHeader(BlockHeader.Reading(after: lastByte, unused: unusedBits))
            notePoint(unusedBits: unusedBits, header: nil)
        }
    }

    // MARK: - Input and output

    private var lastByte: UInt8 { UInt8(lastWord >> 24) }

    private var window: UnsafeRawBufferPointer {
        UnsafeRawBufferPointer(rebasing: buffer[max(0, filled - InflatePoint.maxWindow)..<filled])
    }

    /// Returns the rest.
    @discardableResult
    private mutating func consume(_ count: Int, of input: UnsafeRawBufferPointer) -> UnsafeRawBufferPointer {
        for byte in input[max(0, count - 4)..<count] { lastWord = lastWord >> 8 | UInt32(byte) << 24 }
        consumed += UInt64(count)
        return UnsafeRawBufferPointer(rebasing: input[count...])
    }

    /// The place of the next piece, directly after the window.
    private mutating func makeRoom() -> UnsafeMutableRawBufferPointer {
        if filled + GzipReader.maxPiece > buffer.count {
            buffer.copyMemory(from: window)
            filled = InflatePoint.maxWindow
        }
        return UnsafeMutableRawBufferPointer(rebasing: buffer[filled..<filled + GzipReader.maxPiece])
    }

    private mutating func emit(_ count: Int, _ take: Sink) throws {
        guard count > 0 else { return }
        guard UInt64(count) <= limit - produced else { throw DeflateError.tooLong(limit) }
        let piece = UnsafeRawBufferPointer(rebasing: buffer[filled..<filled + count])
        filled += count
        produced += UInt64(count)
        if let before = expected {
            let bytes = piece.baseAddress?.assumingMemoryBound(to: UInt8.self)
            expected = (crc: crc32_gzip_refl(before.crc, bytes, UInt64(count)), size: before.size &+ UInt32(count))
        }
        try take(piece)
    }

    /// Notes a point if one is due. An empty window would stand for the start of a member.
    private mutating func notePoint(unusedBits: Int, header: BlockHeader?) {
        guard produced >= nextPoint, filled > 0 else { return }
        add(
            InflatePoint(
                output: produced, input: consumed - UInt64(unusedBits / 8), bits: UInt8(unusedBits % 8), header: header,
                window: Array(window)))
    }

    private mutating func add(_ point: InflatePoint) {
        points.append(point)
        nextPoint = produced + min(spacing, .max - produced)
    }

    private func damage(_ reason: String) -> DeflateError {
        DeflateError(.badStream, "\(reason) before byte \(consumed)")
    }
}
