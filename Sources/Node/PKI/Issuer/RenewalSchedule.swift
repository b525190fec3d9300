import LinuxSystem

/// When a client contacts the issuer. `jitter` is a random number in 0..<1.
enum RenewalSchedule {
    private static let backoff = Backoff(first: .seconds(1), limit: .seconds(30), jitter: 0.5)

    /// A new node's Services begin to work at an unknown moment. For this long after its start, a client gives up on a
    /// connection quickly, and soon tries again.
    static let eagerTime: Duration = .seconds(120)
    static let eagerConnectTimeout: Duration = .seconds(1)
    static let eagerPause: Duration = .milliseconds(250)

    /// After two thirds of the lifetime plus up to a tenth, in seconds since 1970. Backdating does not count.
    static func renewalTime(notBefore: Int64, notAfter: Int64, jitter: Double) -> Int64 {
        let issued: Int64 = min(notBefore + IssuerProtocol.backdateSeconds, notAfter)
        return issued + Int64(Double(notAfter - issued) * (2.0 / 3.0 + jitter / 10))
    }

    /// The pause after a number of consecutive failures: between half and all of 1, 2, 4, 8, 16 and then 30 seconds.
    static func retryPause(failures: Int, jitter: Double) -> Duration {
        backoff.delay(afterFailures: failures, random: 1 - jitter)
    }
}
