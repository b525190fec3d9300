/// Measures one source from the progress of its requests, and remembers how many requests it tolerates.
struct LinkMeter {
    /// A request counts as having streamed for at least this long, so that a burst from a buffer is not a rate.
    static let shortestSample: Duration = .milliseconds(10)
    /// A request that has streamed for this long was limited by the link and not by its own length.
    static let longSample: Duration = .milliseconds(50)
    /// Requests with so many bytes in all can show that a link is fast. Fewer end before `shortestSample`.
    static let probeBytes: Int = 512 << 10
    /// The time constant with which the bandwidth follows lower samples.
    private static let decay: Duration = .seconds(1)
    /// The unit of time for recovery after throttling.
    private static let recovery: Duration = .milliseconds(1500)
    /// The latency rises after this many slower responses in a row. Fewer are a busy server's jitter.
    private static let slowerResponses: Int = 16
    /// It rises sooner after responses that jitter does not explain, such as the misses of a nearby cache.
    private static let distantResponses: (count: Int, time: Duration) = (4, .milliseconds(30))

    private var latency: Duration?
    private var slower: [Duration] = []
    private var distances = DistanceMeter()
    private var bandwidth: Double = LinkEstimate.assumedBandwidth
    /// False while all requests were too short to show the bandwidth, which may then be far above the estimate.
    private(set) var knowsBandwidth: Bool = false
    private(set) var lastSample: Duration = .zero
    private var throttled: (at: Duration, requests: Int)?

    func estimate(_ limits: FetchLimits) -> LinkEstimate {
        LinkEstimate(latency: latency ?? .zero, distance: distances.distance, bandwidth: bandwidth, limits: limits)
    }

    /// The time to the first byte that new connections explain. A longer one was spent in a queue, and counts as part
    /// of the transfer: a source that serves one request after the other is no faster for getting more of them.
    var longestSetup: Duration { (latency ?? .zero) * 4 }

    mutating func noteFirstByte(of response: DistanceMeter.Response, wasAlone: Bool) {
        noteLatency(response.time, wasAlone: wasAlone)
        distances.note(response, latency: latency ?? .zero)
    }

    /// Only a request that was alone raises the latency. Others may have queued behind this node's own data, and
    /// answering that with more requests would lengthen the queue.
    private mutating func noteLatency(_ time: Duration, wasAlone: Bool) {
        guard let known = latency, time > known else { return (latency, slower) = (max(time, .zero), []) }
        guard wasAlone else { return }
        slower.append(time)
        let distant: [Duration] = slower.suffix(Self.distantResponses.count).filter { $0 >= Self.distantResponses.time }
        if distant.count == Self.distantResponses.count {
            (latency, slower) = (distant.min(), [])
        } else if slower.count == Self.slowerResponses {
            (latency, slower) = (slower.min(), [])
        }
    }

    /// Takes the sum of the open requests' average rates. Averages do not jump when a paused request drains its socket.
    mutating func noteRate(_ rate: Double, bytes: Int, isLong: Bool, now: Duration) {
        if isLong || bytes >= Self.probeBytes { knowsBandwidth = true }
        if rate > bandwidth {
            bandwidth = rate
        } else if isLong {
            bandwidth += (rate - bandwidth) * (min(now - lastSample, Self.decay / 4) / Self.decay)
        }
        lastSample = now
    }

    /// Halves the requests after status 429 or 503. Requests that were open together count once.
    mutating func noteThrottled(begun: Duration, open: Int, now: Duration) {
        if let throttled, begun <= throttled.at { return }
        throttled = (now, max(1, min(open, tolerated(now: now)) / 2))
    }

    /// The number of concurrent requests that the source is expected to accept. It grows with the square of the time:
    /// slowly near the last refusal, and back to 64 within 12 s of an outage.
    func tolerated(now: Duration) -> Int {
        guard let throttled else { return .max }
        let time: Double = min(1000, (now - throttled.at) / Self.recovery)
        return throttled.requests + Int(time * time)
    }
}
