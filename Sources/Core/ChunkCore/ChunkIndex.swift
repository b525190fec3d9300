/// The chunks of one blob, in order: casync's blob index (`.caibx`) with SHA-256 chunk ids.
///
/// Format: casync `caformat.h`; docs/internals/formats/image.md. Every decoded index follows these rules: it has at least one
/// chunk unless the blob is empty, ends are strictly ascending, every chunk has at most `Limits.maxChunkSize` bytes,
/// and every end but the last is on a 4 KiB boundary.
///
/// The index of a model's file is *chained*: it holds the states of one SHA-256 computation over the whole file
/// (docs/internals/formats/models.md).
package struct ChunkIndex: Equatable, Sendable {
    /// The place of a chunk in a chained index.
    package struct Link: Equatable, Sendable {
        /// The state before the chunk; nil for the first one.
        package let previous: Digest?
        package let isLast: Bool

        package init(previous: Digest?, isLast: Bool) { (self.previous, self.isLast) = (previous, isLast) }
    }

    /// One chunk: its place in the raw blob and the digest of its bytes.
    package struct Entry: Equatable, Sendable {
        /// Byte range in the raw (uncompressed) blob.
        package let range: Range<UInt64>
        /// SHA-256 of the raw bytes. In a chained index, the state after them, or at the end the file's digest.
        package let digest: Digest
        /// Nil unless the index is chained.
        package let link: Link?

        package init(range: Range<UInt64>, digest: Digest, link: Link? = nil) {
            self.range = range
            self.digest = digest
            self.link = link
        }

        /// Raw size in bytes, 1...`Limits.maxChunkSize`.
        package var size: Int { Int(range.upperBound - range.lowerBound) }
    }

    /// End offset of each chunk in the raw blob, strictly ascending.
    private let ends: [UInt64]
    private let digests: [Digest]
    /// The file that a chained index describes; nil for any other index.
    package private(set) var file: FileContent?

    /// The reason why bytes are not a chunk index that chunkd accepts.
    package enum Invalid: Error, Equatable, CustomStringConvertible {
        case truncated(expected: Int, found: Int)
        case badMagic
        case wrongDigestAlgorithm
        case badTail
        case badChain
        case tooManyChunks(Int)
        case unsorted(chunk: Int, previousEnd: UInt64, end: UInt64)
        case chunkTooLarge(chunk: Int, size: UInt64)
        case misaligned(chunk: Int, end: UInt64)

        package var description: String {
            switch self {
            case .truncated(let expected, let found):
                "chunk index truncated: expected \(expected) bytes, found \(found)"
            case .badMagic: "not a casync blob index"
            case .wrongDigestAlgorithm: "chunk index uses SHA-512/256, expected SHA-256"
            case .badTail: "chunk index table tail is wrong"
            case .badChain: "chained index does not divide a file into chunks of \(FileContent.chunkSize) bytes"
            case .tooManyChunks(let count): "chunk index has \(count) chunks, limit \(Limits.maxChunksPerBlob)"
            case .unsorted(let chunk, let previous, let end): "chunk \(chunk) ends at \(end), previous at \(previous)"
            case .chunkTooLarge(let chunk, let size): "chunk \(chunk) has \(size) bytes, limit \(Limits.maxChunkSize)"
            case .misaligned(let chunk, let end): "chunk \(chunk) ends at \(end), not on a 4096-byte boundary"
            }
        }
    }

    /// Makes an index from chunks, given as (end offset, digest) in order, after checking them.
    package init(chunks: [(end: UInt64, digest: Digest)]) throws(Invalid) {
        guard chunks.count <= Limits.maxChunksPerBlob else { throw .tooManyChunks(chunks.count) }
        var previous: UInt64 = 0
        for (number, chunk) in chunks.enumerated() {
            guard chunk.end > previous else { throw .unsorted(chunk: number, previousEnd: previous, end: chunk.end) }
            guard chunk.end - previous <= Limits.maxChunkSize else {
                throw .chunkTooLarge(chunk: number, size: chunk.end - previous)
            }
            guard number == chunks.count - 1 || chunk.end % UInt64(Limits.blockSize) == 0 else {
                throw .misaligned(chunk: number, end: chunk.end)
            }
            previous = chunk.end
        }
        ends = chunks.map(\.end)
        digests = chunks.map(\.digest)
    }

    /// Makes the chained index of a file from the state after each chunk but the last.
    package init(file: FileContent, states: [Digest]) throws(Invalid) {
        guard file.chunkCount <= Limits.maxChunksPerBlob else { throw .tooManyChunks(file.chunkCount) }
        guard states.count == file.chunkCount - 1 else { throw .badChain }
        ends = (1...file.chunkCount).map { min(UInt64($0 * FileContent.chunkSize), file.size) }
        digests = states + [file.digest]
        self.file = file
    }

    /// Number of chunks.
    package var count: Int { ends.count }
    /// Size of the raw blob in bytes.
    package var rawSize: UInt64 { ends.last ?? 0 }

    /// Chunk `number`; traps outside `0..<count` (a programmer error).
    package subscript(number: Int) -> Entry {
        let range: Range<UInt64> = (number == 0 ? 0 : ends[number - 1])..<ends[number]
        guard file != nil else { return Entry(range: range, digest: digests[number]) }
        let link: Link = Link(previous: number == 0 ? nil : digests[number - 1], isLast: number == count - 1)
        return Entry(range: range, digest: digests[number], link: link)
    }

    /// The chunk numbers that cover a byte range; empty when the range lies past the end. O(log n).
    package func chunks(covering range: Range<UInt64>) -> Range<Int> {
        let clamped = range.clamped(to: 0..<rawSize)
        guard !clamped.isEmpty else { return 0..<0 }
        return chunk(at: clamped.lowerBound)..<chunk(at: clamped.upperBound - 1) + 1
    }

    /// The chunk that holds byte `offset`, which must be below `rawSize`.
    private func chunk(at offset: UInt64) -> Int { ends.dropLast().firstSortedIndex { $0 > offset } }
}

// MARK: - caibx coding

extension ChunkIndex {
    private static let indexMagic: UInt64 = 0x9682_4D9C_7B12_9FF9
    /// `CHKDCHN1`, in place of `indexMagic`. Readers that do not know chained indexes therefore reject them.
    private static let chainMagic: UInt64 = 0x314E_4843_444B_4843
    private static let tableMagic: UInt64 = 0xE75B_9E11_2F17_417D
    private static let tailMagic: UInt64 = 0x4B4F_050E_5549_ECD1
    private static let sha512Flag: UInt64 = 0x2000_0000_0000_0000
    private static let headerSize = 48
    private static let tableHeaderSize = 16
    private static let entrySize = 40

    /// Number of chunks in a `.caibx` file of `size` bytes; nil when no such file has that size, or it has too many
    /// chunks.
    package static func count(inFileOf size: UInt64) -> Int? {
        let framing = UInt64(headerSize + tableHeaderSize + entrySize)
        guard size >= framing, (size - framing) % UInt64(entrySize) == 0 else { return nil }
        let count = (size - framing) / UInt64(entrySize)
        return count <= UInt64(Limits.maxChunksPerBlob) ? Int(count) : nil
    }

    /// Decodes a `.caibx` file. Never traps, whatever the bytes.
    package init(caibx bytes: [UInt8]) throws(Invalid) {
        var reader = ByteReader(bytes)
        let framing = Self.headerSize + Self.tableHeaderSize + Self.entrySize
        guard bytes.count >= framing else { throw .truncated(expected: framing, found: bytes.count) }
        guard reader.integer(UInt64.self) == UInt64(Self.headerSize), let magic: UInt64 = reader.integer(),
            magic == Self.indexMagic || magic == Self.chainMagic, let flags = reader.integer(UInt64.self)
        else { throw .badMagic }
        guard flags & Self.sha512Flag == 0 else { throw .wrongDigestAlgorithm }
        _ = reader.take(24)  // chunk size min, average, max: advisory
        guard reader.integer(UInt64.self) == .max, reader.integer(UInt64.self) == Self.tableMagic else {
            throw .badMagic
        }
        let body = bytes.count - framing
        guard body % Self.entrySize == 0 else { throw .badTail }
        let count = body / Self.entrySize
        guard count <= Limits.maxChunksPerBlob else { throw .tooManyChunks(count) }
        var chunks: [(end: UInt64, digest: Digest)] = []
        chunks.reserveCapacity(count)
        for _ in 0..<count {
            guard let end = reader.integer(UInt64.self), let digest = reader.digest() else { throw .badTail }
            chunks.append((end, digest))
        }
        let tableSize = UInt64(Self.tableHeaderSize + body + Self.entrySize)
        guard reader.integer(UInt64.self) == 0, reader.integer(UInt64.self) == 0,
            reader.integer(UInt64.self) == UInt64(Self.headerSize), reader.integer(UInt64.self) == tableSize,
            reader.integer(UInt64.self) == Self.tailMagic
        else { throw .badTail }
        if magic == Self.indexMagic {
            try self.init(chunks: chunks)
            return
        }
        guard let (size, digest) = chunks.popLast() else { throw .badChain }
        try self.init(file: FileContent(digest: digest, size: size), states: chunks.map(\.digest))
        // A file has exactly one encoding, so that its blob has one name.
        guard zip(ends, chunks).allSatisfy({ $0 == $1.end }), bytes.starts(with: header(sizes: (0, 0, 0))) else {
            throw .badChain
        }
    }

    /// The bytes of a chained index.
    package func chainedFile() -> [UInt8] {
        precondition(file != nil, "the index is not chained")
        return caibx(sizes: (0, 0, 0))
    }

    private func header(sizes: (min: Int, average: Int, max: Int)) -> [UInt8] {
        var out: ByteWriter = ByteWriter()
        let magic: UInt64 = file == nil ? Self.indexMagic : Self.chainMagic
        for value in [UInt64(Self.headerSize), magic, 0] { out.integer(value) }
        for size in [sizes.min, sizes.average, sizes.max] {
            out.integer(UInt64(file == nil ? size : FileContent.chunkSize))
        }
        return out.bytes
    }

    /// Encodes as `.caibx`; `sizes` are the chunker's parameters, which casync records. A chained index has its own.
    package func caibx(sizes: (min: Int, average: Int, max: Int)) -> [UInt8] {
        var out = ByteWriter(capacity: 104 + count * Self.entrySize)
        out.raw(header(sizes: sizes))
        out.integer(UInt64.max)
        out.integer(Self.tableMagic)
        for number in 0..<count {
            out.integer(ends[number])
            out.digest(digests[number])
        }
        let tableSize = Self.tableHeaderSize + count * Self.entrySize + Self.entrySize
        for value in [0, 0, UInt64(Self.headerSize), UInt64(tableSize), Self.tailMagic] { out.integer(value) }
        return out.bytes
    }
}
