/// Names the chunks to fetch around a miss in one blob, for readers of many small files.
///
/// Such a reader waits a round trip for each miss, while the link is idle. Files that are used together are mostly
/// stored together, so the link is filled with the miss's neighbors instead. Each wait then also brings a round trip's
/// worth of the blob, which bounds the waits by about the time of a full download, whatever is read.
///
/// A value without clock or I/O; one user at a time.
package struct ReadAround: Sendable {
    package enum ChunkState: Sendable { case absent, pending, resident }

    /// Round trips' worth of chunks that are kept requested. With one, the link would idle between two misses.
    private static let roundTrips: Int = 2
    /// The farthest neighbor on each side, as a multiple of the window.
    private static let reach: Int = 2
    /// Chunks after the miss for each one before it, since files are read forward.
    private static let forwardBias: Int = 2

    private let chunkCount: Int
    private let maxWindow: Int
    /// Chunks that were named and may still be on their way. At most `maxWindow`.
    private var requested: [Int] = []

    /// - Parameter maxBytes: limit of the raw bytes that are requested at once.
    package init(chunkCount: Int, rawSize: UInt64, maxBytes: Int) {
        self.chunkCount = chunkCount
        maxWindow = Int(UInt64(maxBytes) / max(1, rawSize / UInt64(max(1, chunkCount))))
    }

    /// Notes that a reader waits for a chunk. Returns the nearest absent chunks: those after it, then those before it,
    /// each in ascending order.
    package mutating func miss(_ chunk: Int, _ roundTrip: RoundTrip, state: (Int) -> ChunkState) -> [Int] {
        let window: Int = min(maxWindow, roundTrip.chunks * Self.roundTrips)
        requested.removeAll { state($0) != .pending }
        let room: Int = window - requested.count
        // Smaller batches would only add requests.
        guard room > window / 4, (0..<chunkCount).contains(chunk) else { return [] }
        let reach: Int = window * Self.reach
        let after: [Int] = (chunk + 1..<min(chunkCount, chunk + 1 + reach)).filter { state($0) == .absent }
        let before: [Int] = (max(0, chunk - reach)..<chunk).filter { state($0) == .absent }
        func distance(_ other: Int) -> Int { other > chunk ? other - chunk : (chunk - other) * Self.forwardBias }
        let nearest: [Int] = (after + before).sorted { distance($0) < distance($1) }.prefix(room).sorted()
        requested += nearest
        return nearest.filter { $0 > chunk } + nearest.filter { $0 < chunk }
    }
}
