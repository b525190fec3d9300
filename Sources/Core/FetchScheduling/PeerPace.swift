/// Measures how far a request to a peer is behind the lowest throughput that is worth a wait.
package struct PeerPace: Sendable {
    private let limits: PeerSelector.Limits
    /// The time up to which the bytes that came are enough. Quick bytes do not make up for a later stop.
    private var covered: Duration
    /// The time of the first byte.
    package private(set) var firstByte: Duration?
    /// The bytes on the wire so far.
    package private(set) var bytes: Int = 0
    /// Whether this node made the peer wait. The time that the request took then says nothing about the peer.
    package var wasPaused = false

    package init(begun: Duration, limits: PeerSelector.Limits) {
        self.limits = limits
        covered = begun
    }

    package mutating func noteBytes(_ count: Int, now: Duration) {
        covered = firstByte == nil ? now : min(now, covered + .seconds(Double(count) / limits.minThroughput))
        firstByte = firstByte ?? now
        bytes += count
    }

    /// The outcome if this node ends the request now.
    package func cancellation(now: Duration) -> PeerSelector.Outcome {
        let lag = now - covered
        guard firstByte != nil else { return .cancelled(silence: lag) }
        return wasPaused || lag < limits.minFetchHedge ? .cancelled(silence: .zero) : .trickled(lag: lag)
    }
}
