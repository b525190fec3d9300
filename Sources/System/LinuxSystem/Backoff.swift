/// The delays between retries, which double up to a limit.
package struct Backoff: Sendable, Equatable {
    private let first: Duration
    private let limit: Duration
    private let jitter: Double
    private var failures: Int = 0

    /// - Parameter jitter: the largest fraction, from 0 to 1, by which a delay is shortened.
    package init(first: Duration, limit: Duration, jitter: Double = 0) {
        self.first = first
        self.limit = limit
        self.jitter = jitter
    }

    /// - Parameter failures: the consecutive failures so far, including the latest.
    /// - Parameter random: from 0 to 1.
    package func delay(afterFailures failures: Int, random: Double = .random(in: 0..<1)) -> Duration {
        let factor: Int = 1 << min(max(failures, 1) - 1, 30)
        let full: Duration = min(limit, first * factor)
        return jitter == 0 ? full : full * (1 - jitter * random)
    }

    /// Counts a failure, and returns the delay before the next attempt.
    package mutating func next() -> Duration {
        failures += 1
        return delay(afterFailures: failures)
    }
}
