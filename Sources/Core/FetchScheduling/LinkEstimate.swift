/// The measured latency and bandwidth of a source, and the requests that they justify. Sizes are bytes on the wire.
///
/// A source may limit each connection, so the number of requests has to exceed what the measured bandwidth needs, or
/// more would never be measured. There is one for each 4 MiB that arrive in six round trips. Below 16 requests the
/// square root of that amount counts, which lets three slow connections grow and still leaves a slow link with few.
///
/// Connections below about 15 MB/s cannot be told from a full link, and get about ten requests.
package struct LinkEstimate: Equatable, Sendable {
    /// The bandwidth of a source that has not been measured: 100 Mbit/s.
    package static let assumedBandwidth: Double = 12.5e6
    package static let unmeasured: LinkEstimate = LinkEstimate(latency: .zero, bandwidth: assumedBandwidth)

    /// A nearer source is never far.
    static let shortestDistance: Duration = .milliseconds(10)
    /// Round trips' worth of data to keep in flight. A request then waits for a sixth of its time.
    private static let roundTrips: Double = 6
    /// A longer time to the first byte is an overloaded source or a token request, which more requests do not hide.
    private static let longestLatency: Duration = .milliseconds(250)

    /// The shortest time to the first byte of a request. It sets the number and size of requests.
    package let latency: Duration
    /// The part of `latency` that is known not to be a queue (`DistanceMeter`). Only this justifies downloading what
    /// nobody has asked for.
    package let distance: Duration
    /// Bytes per second of all requests together.
    package let bandwidth: Double
    /// The number of concurrent requests that are worth having.
    package let requests: Int
    package let requestBytes: Int

    /// - Parameter distance: nil if all of the latency is distance.
    package init(latency: Duration, distance: Duration? = nil, bandwidth: Double, limits: FetchLimits = FetchLimits()) {
        self.latency = min(max(.zero, latency), Self.longestLatency)
        self.distance = min(distance ?? self.latency, self.latency)
        self.bandwidth = bandwidth
        let horizon: Double = Self.roundTrips * (self.latency / .seconds(1))
        // The lower bounds of the horizon let a near source grow too, and keep its requests long.
        let mebibytes: Double = bandwidth * max(horizon, 0.05) / Double(1 << 20)
        let count: Double = max(2 * mebibytes.squareRoot(), mebibytes / 4)
        requests = max(limits.speculativeRanges, Int(min(count, Double(limits.maxRanges))))
        // A request is at least half of the bandwidth-delay product, so that those of the ramp-up are not short.
        let shares: Double = Double(max(1, requests))
        let seconds: Double = max(max(horizon, 0.25) / shares, horizon / Self.roundTrips / 2)
        let bytes: Double = min(bandwidth * seconds, Double(limits.bytesInFlight) / shares)
        requestBytes = min(limits.rangeBytes, max(limits.minRangeBytes, Int(bytes)))
    }

    /// The bytes that could arrive during one round trip.
    package var bandwidthDelayBytes: Int { Int(bandwidth * (distance / .seconds(1))) }
    /// The bytes that are worth having in flight.
    package var windowBytes: Int { requests * requestBytes }
    /// The chunks that a prefetch keeps requested. It is twice what the link can have in flight, if an average chunk
    /// is compressed by half, so that the link stays full when half of them have arrived.
    package var bulkChunks: Int { min(4096, max(96, 2 * windowBytes / (256 << 10))) }
    /// Whether a blocked reader waits for the round trip rather than for its bytes, and so leaves the link idle.
    /// A short round trip needs a margin, because a traffic shaper's burst can double the measured bandwidth.
    package var isFar: Bool {
        distance >= Self.shortestDistance
            && bandwidthDelayBytes >= (distance < .milliseconds(25) ? 1 << 20 : 512 << 10)
    }
}
