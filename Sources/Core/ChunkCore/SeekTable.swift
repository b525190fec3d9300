/// The seek table of a zstd blob: the place of each frame, and so of each chunk.
///
/// Format: Zstandard Seekable Format 0.1.0, without per-frame checksums (chunks have SHA-256 digests). It is a
/// skippable frame at the blob's end, so `zstd -d` passes over it. A decoded table has at most
/// `Limits.maxChunksPerBlob` frames, none of them empty or larger than `maxFrameSize`. Value type, safe on any thread.
package struct SeekTable: Equatable, Sendable {
    /// One frame. It holds one chunk.
    package struct Frame: Equatable, Sendable {
        /// Size of the frame in the blob, in bytes.
        package let storedSize: UInt32
        /// Size of the chunk in bytes.
        package let rawSize: UInt32

        package init(storedSize: UInt32, rawSize: UInt32) {
            self.storedSize = storedSize
            self.rawSize = rawSize
        }
    }

    /// The reason why bytes are not a seek table that chunkd accepts, or why the table does not match a chunk index.
    package enum Invalid: Error, Equatable, CustomStringConvertible {
        case wrongSize(expected: Int, found: Int)
        case badMagic
        case checksums
        case reservedBits(UInt8)
        case tooManyFrames(Int)
        case emptyFrame(Int)
        case frameTooLarge(frame: Int, storedSize: UInt32, rawSize: UInt32)
        case wrongFrameCount(expected: Int, found: Int)
        case wrongRawSize(frame: Int, expected: Int, found: UInt32)
        case wrongBlobSize(expected: UInt64, found: UInt64)

        package var description: String {
            switch self {
            case .wrongSize(let expected, let found): "seek table: expected \(expected) bytes, found \(found)"
            case .badMagic: "no zstd seek table at the end of the blob"
            case .checksums: "seek table has per-frame checksums, expected none"
            case .reservedBits(let bits): "seek table has reserved bits 0x\(String(bits, radix: 16)) set"
            case .tooManyFrames(let count): "seek table has \(count) frames, limit \(Limits.maxChunksPerBlob)"
            case .emptyFrame(let frame): "frame \(frame) of the seek table is empty"
            case .frameTooLarge(let frame, let stored, let raw): "frame \(frame): \(stored) bytes stored, \(raw) raw"
            case .wrongFrameCount(let expected, let found): "seek table has \(found) frames, expected \(expected)"
            case .wrongRawSize(let frame, let expected, let found):
                "frame \(frame) has \(found) raw bytes, its chunk \(expected)"
            case .wrongBlobSize(let expected, let found):
                "frames and table end at \(expected), the blob has \(found) bytes"
            }
        }
    }

    /// Maximum size of a stored frame in bytes: the largest chunk, zstd's bound on growth (1/256, and 64 KiB below 128
    /// KiB), and framing.
    package static let maxFrameSize = UInt32(Limits.maxChunkSize + Limits.maxChunkSize >> 8 + 64 << 10)

    package let frames: [Frame]
    /// The start of each frame in the blob, and at the end the start of the table.
    private let starts: [UInt64]

    /// Makes a table from frames in order, after checking them.
    package init(frames: [Frame]) throws(Invalid) {
        guard frames.count <= Limits.maxChunksPerBlob else { throw .tooManyFrames(frames.count) }
        var starts: [UInt64] = [0]
        starts.reserveCapacity(frames.count + 1)
        var end: UInt64 = 0
        for (number, frame) in frames.enumerated() {
            guard frame.storedSize > 0, frame.rawSize > 0 else { throw .emptyFrame(number) }
            guard frame.storedSize <= Self.maxFrameSize, frame.rawSize <= Limits.maxChunkSize else {
                throw .frameTooLarge(frame: number, storedSize: frame.storedSize, rawSize: frame.rawSize)
            }
            end += UInt64(frame.storedSize)
            starts.append(end)
        }
        self.frames = frames
        self.starts = starts
    }

    /// The byte range of adjacent frames in the blob; traps outside `frames.indices` (a programmer error).
    package func storedRange(ofFrames numbers: Range<Int>) -> Range<UInt64> {
        starts[numbers.lowerBound]..<starts[numbers.upperBound]
    }

    /// Size in bytes of the whole blob that this table describes.
    package var blobSize: UInt64 { (starts.last ?? 0) + UInt64(Self.encodedSize(frames: frames.count)) }

    /// Checks that frame i is chunk i, and that frames and table fill a blob of `found` bytes exactly.
    package func check(against index: ChunkIndex, blobSize found: UInt64) throws(Invalid) {
        guard frames.count == index.count else { throw .wrongFrameCount(expected: index.count, found: frames.count) }
        for number in frames.indices where Int(frames[number].rawSize) != index[number].size {
            throw .wrongRawSize(frame: number, expected: index[number].size, found: frames[number].rawSize)
        }
        guard blobSize == found else { throw .wrongBlobSize(expected: blobSize, found: found) }
    }
}

// MARK: - Coding

extension SeekTable {
    private static let skippableMagic: UInt32 = 0x184D_2A5E
    private static let footerMagic: UInt32 = 0x8F92_EAB1
    private static let headerSize = 8
    private static let entrySize = 8
    private static let footerSize = 9
    private static let checksumFlag: UInt8 = 0x80
    private static let reservedMask: UInt8 = 0x7C

    /// Size of the table in bytes, including the header of its skippable frame. A reader requests this many bytes from
    /// the end of the blob.
    package static func encodedSize(frames: Int) -> Int { headerSize + frames * entrySize + footerSize }

    /// Decodes a complete table, from the magic of its skippable frame to the end of the blob. Never traps.
    package init(decoding bytes: [UInt8]) throws(Invalid) {
        let framing = Self.headerSize + Self.footerSize
        guard bytes.count >= framing else { throw .wrongSize(expected: framing, found: bytes.count) }
        var footer = ByteReader(bytes[(bytes.count - Self.footerSize)...])
        guard let count = footer.integer(UInt32.self), let descriptor = footer.integer(UInt8.self),
            footer.integer(UInt32.self) == Self.footerMagic
        else { throw .badMagic }
        guard descriptor & Self.checksumFlag == 0 else { throw .checksums }
        guard descriptor & Self.reservedMask == 0 else { throw .reservedBits(descriptor & Self.reservedMask) }
        guard count <= Limits.maxChunksPerBlob else { throw .tooManyFrames(Int(count)) }
        let size = Self.encodedSize(frames: Int(count))
        guard bytes.count == size else { throw .wrongSize(expected: size, found: bytes.count) }
        var reader = ByteReader(bytes)
        guard reader.integer(UInt32.self) == Self.skippableMagic,
            reader.integer(UInt32.self) == UInt32(size - Self.headerSize)
        else { throw .badMagic }
        var frames: [Frame] = []
        frames.reserveCapacity(Int(count))
        for _ in 0..<count {
            guard let stored = reader.integer(UInt32.self), let raw = reader.integer(UInt32.self) else {
                throw .wrongSize(expected: size, found: bytes.count)
            }
            frames.append(Frame(storedSize: stored, rawSize: raw))
        }
        try self.init(frames: frames)
    }

    /// Encodes the table as it is stored at the end of the blob.
    package func encoded() -> [UInt8] {
        let size = Self.encodedSize(frames: frames.count)
        var out = ByteWriter(capacity: size)
        out.integer(Self.skippableMagic)
        out.integer(UInt32(size - Self.headerSize))
        for frame in frames {
            out.integer(frame.storedSize)
            out.integer(frame.rawSize)
        }
        out.integer(UInt32(frames.count))
        out.integer(UInt8(0))
        out.integer(Self.footerMagic)
        return out.bytes
    }
}
