/// Cuts a blob into chunks by its content, on 4 KiB boundaries.
///
/// A cut depends only on the bytes of the block before it, the chunk's size so far, and edges. So an insertion or
/// removal of whole blocks moves no cut after the first one that both versions share, and unchanged data keeps its
/// digests. EROFS places every file on a block boundary, so this holds from image to image.
///
/// Sizes are normalised as in FastCDC (Xia et al., USENIX ATC 2016, section 3.4): a cut is half as likely per block
/// before the average as after it, which keeps chunks near the average without forced cuts. With the defaults, the mean
/// on random data is 126 blocks (503 KiB). Runs of zeros are cut by the maximum.
///
/// Edges are offsets at which files begin and end. Every edge ends a chunk, whatever the chunk's size. So a reader of a
/// file gets no bytes of the neighbouring files, and a file has the same chunks wherever it lies.
///
/// Feed bytes in order with `feed`, then call `finish`. A value keeps one block in memory. Use it on one thread only.
/// The hash and the rules are frozen: docs/internals/formats/image.md, tests with fixed vectors.
package struct ContentChunker {
    /// Chunk sizes in bytes.
    package struct Parameters: Equatable, Sendable {
        package let min: Int
        package let average: Int
        package let max: Int

        /// nil unless 4096 ≤ min ≤ average ≤ max ≤ `Limits.maxChunkSize`, min and max are multiples of 4096 and average
        /// is 4096 times a power of two (so that its masks are exact).
        package init?(min: Int, average: Int, max: Int) {
            let block = Limits.blockSize
            guard min >= block, min <= average, average <= max, max <= Limits.maxChunkSize, min % block == 0,
                max % block == 0, average % block == 0, (average / block).nonzeroBitCount == 1
            else { return nil }
            self.init(unchecked: min, average, max)
        }

        private init(unchecked min: Int, _ average: Int, _ max: Int) {
            self.min = min
            self.average = average
            self.max = max
        }

        package static let defaultMin = 128 << 10
        package static let defaultAverage = 512 << 10
        package static let defaultMax = 1 << 20
        package static let standard = Parameters(unchecked: defaultMin, defaultAverage, defaultMax)
    }

    package let parameters: Parameters
    /// Leading zero bits that a block's hash needs for a cut before the average size. After it, one bit less is enough.
    private let hardBits: Int
    /// Bytes fed so far.
    package private(set) var offset: UInt64 = 0
    /// Start of the current chunk.
    private var start: UInt64 = 0
    /// The beginning of a block whose other bytes are not fed yet.
    private var partial: [UInt8] = []
    /// The edges that are still ahead, in ascending order.
    private var edges: ArraySlice<UInt64>

    /// - Parameter edges: offsets where chunks end in any case, ascending, multiples of 4096 above 0.
    package init(_ parameters: Parameters = .standard, edges: [UInt64] = []) {
        self.parameters = parameters
        self.edges = edges[...]
        hardBits = (parameters.average / Limits.blockSize).trailingZeroBitCount
        partial.reserveCapacity(Limits.blockSize)
    }

    /// Adds an edge behind all others. It must be known before the bytes are fed that are less than `parameters.min`
    /// before it. An edge that is there already, or is not ahead, is ignored.
    package mutating func add(edge: UInt64) {
        if edge > max(offset, edges.last ?? 0) { edges.append(edge) }
    }

    /// Takes the next bytes and calls `cut` with the end offset, in the whole stream, of each chunk that they complete.
    package mutating func feed(_ bytes: UnsafeRawBufferPointer, cut: (UInt64) -> Void) {
        var rest = bytes[...]
        if !partial.isEmpty {
            let wanted = rest.prefix(Limits.blockSize - partial.count)
            partial.append(contentsOf: wanted)
            rest = rest.dropFirst(wanted.count)
            guard partial.count == Limits.blockSize else { return }
            let hash = partial.withUnsafeBytes { Self.hash(block: $0) }
            partial.removeAll(keepingCapacity: true)
            take(hash, cut)
        }
        while rest.count >= Limits.blockSize {
            take(Self.hash(block: UnsafeRawBufferPointer(rebasing: rest.prefix(Limits.blockSize))), cut)
            rest = rest.dropFirst(Limits.blockSize)
        }
        partial.append(contentsOf: rest)
    }

    /// Returns the end of the last chunk, or nil when there is no data after the last cut. Call it once, at the end.
    package mutating func finish() -> UInt64? {
        offset += UInt64(partial.count)
        partial = []
        guard offset > start else { return nil }
        start = offset
        return offset
    }

    /// Decides whether the chunk ends after the block just hashed.
    private mutating func take(_ hash: UInt64, _ cut: (UInt64) -> Void) {
        offset += UInt64(Limits.blockSize)
        let size = Int(offset - start)
        let ends =
            if isEdge() || size >= parameters.max { true } else if size < parameters.min || isNearEdge { false } else {
                hash.leadingZeroBitCount >= (size < parameters.average ? hardBits : hardBits - 1)
            }
        guard ends else { return }
        start = offset
        cut(offset)
    }

    /// Whether the block just taken ends at an edge.
    private mutating func isEdge() -> Bool {
        guard edges.first == offset else { return false }
        edges.removeFirst()
        return true
    }

    /// Whether a cut here would leave a chunk below the minimum before the next edge.
    private var isNearEdge: Bool { edges.first.map { $0 - offset < UInt64(parameters.min) } ?? false }

    /// The frozen 64-bit hash of one 4 KiB block.
    ///
    /// Four lanes take the block's 512 little-endian words in turn (word i goes to lane i mod 4); each is xored in,
    /// multiplied and rotated. The lanes are then folded and mixed with the finaliser of splitmix64 (Steele et al.,
    /// OOPSLA 2014). The hash must be quick and have well-mixed top bits. It does not protect against chosen data. That
    /// is not needed, since a bad cut only makes a chunk of another size.
    package static func hash(block: UnsafeRawBufferPointer) -> UInt64 {
        precondition(block.count == Limits.blockSize)
        var a: UInt64 = 0x243F_6A88_85A3_08D3  // the first 256 bits of pi's fraction
        var b: UInt64 = 0x1319_8A2E_0370_7344
        var c: UInt64 = 0xA409_3822_299F_31D0
        var d: UInt64 = 0x082E_FA98_EC4E_6C89
        var at = 0
        while at < Limits.blockSize {
            a = step(a, block, at)
            b = step(b, block, at + 8)
            c = step(c, block, at + 16)
            d = step(d, block, at + 24)
            at += 32
        }
        var value = finish(a)
        value = finish(value ^ b)
        value = finish(value ^ c)
        // The result is inverted, so that a block of zeros, the most common of all, starts with a one bit. So runs of
        // zeros are not cut early, whatever the sizes.
        return ~finish(value ^ d)
    }

    @inline(__always)
    private static func step(_ lane: UInt64, _ block: UnsafeRawBufferPointer, _ at: Int) -> UInt64 {
        let word = UInt64(littleEndian: block.loadUnaligned(fromByteOffset: at, as: UInt64.self))
        let product = (lane ^ word) &* 0x9E37_79B9_7F4A_7C15  // 2^64 divided by the golden ratio
        return product << 29 | product >> 35
    }

    @inline(__always)
    private static func finish(_ input: UInt64) -> UInt64 {
        var value = input
        value = (value ^ value >> 30) &* 0xBF58_476D_1CE4_E5B9
        value = (value ^ value >> 27) &* 0x94D0_49BB_1331_11EB
        return value ^ value >> 31
    }
}
