/// Decides how much of a source's latency is distance, and not a queue at the source or for this node's CPUs.
///
/// Guessing what readers will want hides a distance, but lengthens a queue. One response cannot tell them apart, so a
/// source is near until several show otherwise: a distance repeats, and the wait in a queue does not.
///
/// A node that is alone cannot tell a registry whose queue never empties from an object store.
struct DistanceMeter {
    struct Response {
        let begun: Duration
        /// The time to its first byte.
        let time: Duration
        /// See `RangeSample.lag`.
        let lag: Duration
        /// Whether a queue is a likelier cause of uneven times than the source's own nature.
        let mayHaveQueued: Bool
    }

    /// Responses in a row that must repeat the latency, and the factor by which they may exceed it. Three waits in a
    /// queue agree too often by chance.
    private static let steady: (count: Int, tolerance: Double) = (4, 1.1)
    /// An object store is uneven even when idle. It is distant after this many responses without a fast one.
    private static let unevenCount: Int = 8
    /// Times that a request waits for a CPU of this node before its first byte is seen.
    private static let handovers: Int = 4

    private(set) var distance: Duration = .zero
    /// The latest responses, oldest first. None began before the previous one was answered, since requests that overlap
    /// wait in the same queue and agree for that reason.
    private var recent: [Response] = []

    /// - Parameter latency: `LinkMeter`'s latency, with this response counted.
    mutating func note(_ response: Response, latency: Duration) {
        distance = min(distance, latency)
        if let last = recent.last, response.begun < last.begun + last.time { return }
        recent = recent.suffix(Self.unevenCount - 1) + [response]

        let repeats = recent.suffix(Self.steady.count).filter { $0.time <= latency * Self.steady.tolerance }
        if repeats.count == Self.steady.count {
            distance = latency
        } else if recent.count(where: { !$0.mayHaveQueued }) == Self.unevenCount {
            let lag = recent.reduce(.zero) { $0 + $1.lag } / recent.count
            let mean = recent.reduce(.zero) { $0 + $1.time } / recent.count
            let shortest = recent.reduce(mean) { min($0, $1.time) }
            // The shortest has probably waited too. If waits are exponential, this bound holds in 19 cases of 20.
            let floor = shortest - (mean - shortest) / 2
            distance = max(distance, min(floor, latency) - lag * Self.handovers)
        }
    }
}
