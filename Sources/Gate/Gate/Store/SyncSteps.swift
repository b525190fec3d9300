import ChunkCore

/// Plans the writeback that precedes a blob's sync. fdatasync(2) queues all dirty pages at once, and every other sync on
/// the disk waits behind them, including those that containerd needs for a start.
struct SyncSteps {
    /// Fewer bytes are left to the sync.
    static let minBytes: Int = 16 << 20
    /// About 30 ms of a cloud disk.
    private static let stepBytes: Int = 4 << 20

    private let boundaries: ChunkBoundaries
    private var written: [UInt8]
    private var maxBytes: Int = .max

    /// - Parameter durable: a bit for each chunk.
    init(_ boundaries: ChunkBoundaries, durable: [UInt8]) {
        self.boundaries = boundaries
        written = durable
    }

    /// The ranges with the chunks that have arrived since the last pass. Nil when it is time to sync: little is left, or
    /// the passes do not shrink by a quarter, and so might never end.
    mutating func nextPass(resident: [UInt8]) -> [Range<UInt64>]? {
        var steps: [Range<UInt64>] = []
        var total: Int = 0
        var room: Int = 0
        for chunk in 0..<boundaries.count where (resident[chunk / 8] & ~written[chunk / 8]) >> (chunk % 8) & 1 == 1 {
            let range: Range<UInt64> = boundaries.range(of: chunk)
            if range.count <= room, let last = steps.popLast() {
                steps.append(last.lowerBound..<range.upperBound)
            } else {
                steps.append(range)
                room = Self.stepBytes
            }
            room -= range.count
            total += range.count
        }
        guard total >= Self.minBytes, total <= maxBytes else { return nil }
        written = resident
        maxBytes = total / 4 * 3
        return steps
    }
}
