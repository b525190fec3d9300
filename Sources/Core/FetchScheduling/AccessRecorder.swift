import ChunkCore

/// Records the order in which chunks of some blobs are first accessed.
///
/// It cannot see chunks that were read earlier, chunks of a complete blob, or a resident chunk first read together with
/// an absent one. It does see the kernel's read-ahead, so a trace is larger than what the program needs.
///
/// A value without clock or I/O; one user at a time. Only the first access to a chunk is recorded.
package struct AccessRecorder: Sendable {
    /// Consecutive chunks of one blob.
    package struct Run: Equatable, Sendable {
        package let blob: BlobID
        package fileprivate(set) var chunks: Range<Int>
    }

    private let maxRuns: Int
    /// Bit n%8 of byte n/8: chunk n was accessed. Grows with the highest chunk seen: at most 128 KiB per blob.
    private var seen: [BlobID: [UInt8]]
    package private(set) var runs: [Run] = []
    /// The number of chunks in `runs`.
    package private(set) var count = 0
    /// Whether `maxRuns` was reached. Further accesses are not recorded.
    package private(set) var isFull = false

    /// `maxRuns` bounds the recording.
    package init(blobs: [BlobID], maxRuns: Int) {
        self.maxRuns = maxRuns
        seen = Dictionary(blobs.map { ($0, []) }, uniquingKeysWith: { first, _ in first })
    }

    /// Whether accesses to this blob are recorded.
    package func covers(_ blob: BlobID) -> Bool { seen[blob] != nil }

    /// Notes an access to a chunk.
    package mutating func access(_ key: ChunkKey) {
        guard let bits = seen[key.blob]?.count, !isFull, (0..<Limits.maxChunksPerBlob).contains(key.chunk) else {
            return
        }
        let (byte, bit) = (key.chunk >> 3, UInt8(1) << UInt8(key.chunk & 7))
        if byte >= bits {
            seen[key.blob]?.append(contentsOf: [UInt8](repeating: 0, count: byte + 1 - bits))
        } else if let known = seen[key.blob]?[byte], known & bit != 0 {
            return
        }
        if let last = runs.indices.last, runs[last].blob == key.blob, runs[last].chunks.upperBound == key.chunk {
            runs[last].chunks = runs[last].chunks.lowerBound..<key.chunk + 1
        } else if runs.count < maxRuns {
            runs.append(Run(blob: key.blob, chunks: key.chunk..<key.chunk + 1))
        } else {
            isFull = true
            return
        }
        seen[key.blob]?[byte] |= bit
        count += 1
    }
}
