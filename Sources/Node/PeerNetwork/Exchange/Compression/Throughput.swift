/// Bytes per second over the latest work: up to 8 MiB or half a second of it. A value.
struct Throughput: Sendable {
    private static let window: (bytes: Double, seconds: Double) = (8 * 1_048_576, 0.5)
    /// Less work than both of these says little.
    private static let least: (bytes: Double, seconds: Double) = (262_144, 0.05)

    private var bytes: Double = 0
    private var seconds: Double = 0

    /// Nil until enough is known.
    var rate: Double? {
        guard bytes >= Self.least.bytes || seconds >= Self.least.seconds else { return nil }
        return max(1, bytes / max(seconds, 1e-6))
    }

    mutating func add(_ count: Int, in time: Duration) {
        bytes += Double(count)
        seconds += max(0, time / .seconds(1))
        while bytes > Self.window.bytes || seconds > Self.window.seconds {
            bytes /= 2
            seconds /= 2
        }
    }
}
