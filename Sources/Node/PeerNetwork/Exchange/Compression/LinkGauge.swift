/// Measures the link from one peer, over all concurrent responses. A value without a clock.
///
/// Time counts only while a response is *flowing*: the peer has its next bytes ready, and this node takes them. The gaps
/// between records are left out, or a fast link would seem as slow as the peer's compressor, and stay compressed.
package struct LinkGauge: Sendable {
    private var throughput = Throughput()
    private var flowing: Int = 0
    private var last: Duration = .zero

    package init() {}

    /// Bytes per second; nil until enough has arrived.
    package var rate: Int? { throughput.rate.map { Int($0) } }

    /// Notes bytes of one response, and whether it was flowing before them and is after them.
    package mutating func note(_ bytes: Int, wasFlowing: Bool, isFlowing: Bool, now: Duration) {
        if flowing > 0 { throughput.add(bytes, in: now - last) }
        last = max(last, now)
        flowing += (isFlowing ? 1 : 0) - (wasFlowing ? 1 : 0)
    }
}
