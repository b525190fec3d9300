import ChunkCore

/// A mean and the deviation of samples from it, as TCP estimates its round trip (RFC 6298, section 2). It is cheap and
/// follows change. In seconds.
struct Estimate: Sendable {
    private(set) var mean: Double
    private(set) var deviation: Double
    private(set) var samples = 0

    init(_ guess: Double) {
        mean = guess
        deviation = guess / 2
    }

    mutating func add(_ sample: Double) {
        if samples == 0 {
            mean = sample
            deviation = sample / 2
        } else {
            deviation += (abs(sample - mean) - deviation) / 4
            mean += (sample - mean) / 8
        }
        samples += 1
    }

    /// About 95 of 100 samples are below this value. For a roughly normal distribution the mean absolute deviation is
    /// 0.8 of the standard deviation, and 95 % of the samples are below the mean plus 1.65 standard deviations.
    var p95: Double { mean + 2 * deviation }
}

/// The experience with one peer.
struct PeerRecord: Sendable {
    /// Time to the first byte of chunks that it has, in seconds.
    var firstByte: Estimate
    /// Bytes per second while it sends.
    var throughput: Double
    var throughputSamples = 0
    /// Bytes that were requested from it and have not come yet.
    var inFlight = 0
    /// Consecutive failures.
    var failures = 0
    var backOffUntil = Duration.zero
    /// The length of its last back-off.
    var backOffSpan: Duration = .zero
    /// Whether it has refused this node (403) since it last gave something.
    var isRefusing: Bool = false
    /// Until then it is asked only when the registry fails or takes long.
    var tricklesUntil = Duration.zero
    /// The time in which it counts as starved of CPU.
    var starved: Range<Duration>?
    /// Its rate when readers last left it for the registry.
    var outrun: (rate: Double, at: Duration)?
    var quarantine: (reason: String, until: Duration)?
    /// Number of its quarantines. Each one is longer than the last.
    var offences = 0
    var bytesServed: UInt64 = 0
    var lastServed: Duration?
    var requests: UInt64 = 0
    var failed: UInt64 = 0
    /// The time of the last use. The record that was unused for longest makes room for others.
    var lastUse = Duration.zero

    init(_ limits: PeerSelector.Limits) {
        firstByte = Estimate(limits.minHedge / .seconds(1))
        throughput = limits.guessedThroughput
    }

    func isUsable(_ now: Duration) -> Bool {
        !isQuarantined(now) && now >= backOffUntil
    }

    func isQuarantined(_ now: Duration) -> Bool { quarantine.map { now < $0.until } ?? false }

    /// Seconds until `bytes` more would have come from it.
    func expectedTime(bytes: Int) -> Double {
        let time = firstByte.mean + Double(inFlight + bytes) / max(1, throughput)
        return time * Double(1 + failures)
    }

    /// With fewer bytes a rate cannot be told from the latency.
    private static let leastBytes = 64 << 10

    /// Whether the peer sent `bytes` slower than is worth a wait.
    static func isSlow(_ bytes: Int, _ elapsed: Duration, _ limits: PeerSelector.Limits) -> Bool {
        bytes >= leastBytes && Double(bytes) < limits.minThroughput * (elapsed / .seconds(1))
    }

    mutating func noteThroughput(_ bytes: Int, _ elapsed: Double) {
        guard bytes >= Self.leastBytes, elapsed > 0 else { return }
        let rate = Double(bytes) / elapsed
        throughput = throughputSamples == 0 ? rate : throughput + (rate - throughput) / 4
        throughputSamples += 1
    }
}
