/// Lets background fetches through at a limited rate, and not at all while readers need the link. A token bucket in bytes.
///
/// A value that asks no clock; one user at a time.
package struct HydrationPacer: Sendable {
    /// Bytes per second; nil is unlimited.
    private var rate: UInt64?
    private let largestChunk: Int
    /// Bytes that may be fetched at once: one second's worth, at least one chunk of the largest size.
    private var burst: Double { max(Double(rate ?? 0), Double(largestChunk)) }
    private var tokens: Double = 0
    private var last: Duration?
    /// Time that background work rests after the last reader was served: readers come in groups.
    private let rest: Duration
    private var quietSince: Duration?

    package init(bytesPerSecond rate: UInt64?, largestChunk: Int, rest: Duration = .milliseconds(20)) {
        self.rate = rate
        self.rest = rest
        self.largestChunk = largestChunk
        tokens = burst
    }

    /// Changes the rate. The balance stays, as far as the new rate allows.
    package mutating func setRate(_ rate: UInt64?) {
        self.rate = rate
        tokens = min(tokens, burst)
    }

    /// The number of bytes that may be requested now. 0 while readers wait and shortly after.
    package mutating func allowance(pendingDemand: Int, now: Duration) -> Int {
        refill(now)
        guard pendingDemand == 0 else {
            quietSince = nil
            return 0
        }
        let since = quietSince ?? now
        quietSince = since
        guard now - since >= rest else { return 0 }
        return rate == nil ? .max : max(0, Int(tokens))
    }

    /// Notes that these many bytes were requested. The balance may become negative; then the next allowance waits.
    package mutating func take(_ bytes: Int) { if rate != nil { tokens -= Double(bytes) } }

    private mutating func refill(_ now: Duration) {
        defer { last = now }
        guard let rate, let last, now > last else { return }
        let passed = (now - last) / .seconds(1)
        tokens = min(burst, tokens + passed * Double(rate))
    }
}
