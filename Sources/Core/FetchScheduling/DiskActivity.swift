/// The counters of a block device: Linux's Documentation/block/stat.rst.
package struct DiskActivity: Equatable, Sendable {
    /// The writes per second that logs and the like make on an idle node.
    private static let idleWrites: (count: Double, bytes: Double) = (100, 4e6)
    /// The mean latency above which reads suffer from a queue.
    private static let slowReadMilliseconds: Double = 20

    package var reads: Double = 0
    package var readMilliseconds: Double = 0
    package var writes: Double = 0
    package var writtenBytes: Double = 0

    package init() {}

    package init?(stat text: String) {
        let fields: [UInt64] = text.split(whereSeparator: \.isWhitespace).compactMap { UInt64($0) }
        guard fields.count >= 8 else { return nil }
        reads = Double(fields[0])
        readMilliseconds = Double(fields[3])
        writes = Double(fields[4])
        writtenBytes = Double(fields[6]) * 512
    }

    func hasWriters(since earlier: DiskActivity, elapsed: Duration) -> Bool {
        let seconds: Double = elapsed / .seconds(1)
        return writes - earlier.writes > Self.idleWrites.count * seconds
            || writtenBytes - earlier.writtenBytes > Self.idleWrites.bytes * seconds
    }

    func hasSlowReads(since earlier: DiskActivity) -> Bool {
        readMilliseconds - earlier.readMilliseconds > Self.slowReadMilliseconds * (reads - earlier.reads)
    }
}
