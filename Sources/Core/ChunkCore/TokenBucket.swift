/// Limits the use of something to a number of units per second, with a burst. A pure value; `now` is any monotonic
/// clock. A request may take more units than the bucket holds, and the next request then waits longer. So a slice is
/// never cut to fit.
package struct TokenBucket: Sendable {
    package private(set) var rate: Double
    private let burst: Double
    private var level: Double
    private var filled: Duration

    package init(rate: Double, burst: Double, now: Duration) {
        self.rate = max(rate, 1)
        self.burst = max(burst, 1)
        level = self.burst
        filled = now
    }

    package mutating func fill(now: Duration) {
        guard now > filled else { return }
        level = min(burst, level + (now - filled) / .seconds(1) * rate)
        filled = now
    }

    package var mayTake: Bool { level > 0 }
    package var isFull: Bool { level >= burst }

    package mutating func take(_ amount: Int) { level -= Double(amount) }

    /// The time at which units may be taken again, counted from the last `fill`. It is at least one millisecond after
    /// it.
    package var readyAt: Duration { filled + max(.milliseconds(1), .seconds(max(0, 1 - level) / rate)) }
}
