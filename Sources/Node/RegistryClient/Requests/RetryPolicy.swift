import LinuxSystem

/// The rules for sending a request again. Pure values: time, randomness and outcomes are arguments.
package struct RetryPolicy: Sendable, Equatable {
    /// Limit of requests per operation and host, the first included.
    package var maxAttempts: Int = 4
    /// Back-off before the second request. It doubles with each further request.
    package var baseDelay: Duration = .milliseconds(100)
    package var maxDelay: Duration = .seconds(5)
    /// Limit of the wait for a Retry-After. A longer one is cut to this.
    package var maxRetryAfter: Duration = .seconds(20)
    /// Retries allowed per first request to a host, in percent (10: one retry per ten requests).
    package var budgetPercent: Int = 10
    /// Limit of saved retries per host. A host starts with this number.
    package var budgetCap: Int = 10
    /// Failures in a row that open a host's circuit.
    package var circuitThreshold: Int = 8
    /// How long an open circuit fails fast before one request may probe the host.
    package var circuitOpenTime: Duration = .seconds(5)

    var backoff: Backoff { Backoff(first: baseDelay, limit: maxDelay) }

    /// The wait before attempt `attempt` (2 is the first retry): exponential, capped, with jitter over its upper half
    /// so that clients that failed together do not return together. `random` is any 64 random bits.
    package func delay(beforeAttempt attempt: Int, retryAfter: Duration?, random: UInt64) -> Duration {
        let ceiling: Duration = backoff.delay(afterFailures: attempt - 1, random: 0)
        let jittered = ceiling / 2 + ceiling / 2 * (Double(random >> 11) / Double(1 << 53))
        guard let retryAfter else { return jittered }
        return max(min(retryAfter, maxRetryAfter), jittered)
    }
}

/// The recent health of a host, or of a repository there: its retry budget and circuit. Pure; `now` is a monotonic time
/// since any fixed start.
package struct HostHealth: Sendable {
    /// Whether a request may go out.
    package enum Admission: Sendable, Equatable {
        case go
        /// The request fails at once. The circuit stays open for this time.
        case refuse(Duration)
    }

    private enum Circuit: Equatable {
        case closed
        case open(until: Duration)
        /// One probe has been on its way since this time.
        case probing(since: Duration)
    }

    private let policy: RetryPolicy
    private var circuit = Circuit.closed
    private var failures = 0
    /// The blobs that were asked for since the last success or probe. An open circuit lets each other blob through once,
    /// since a repository may have lost some variants of a layer and still give another.
    private var triedBlobs: Set<String> = []
    private static let maxTriedBlobs = 64
    private var isMirror: Bool = false
    /// Saved retries, in hundredths.
    private var savings: Int
    /// Whether the host has answered a range request with the whole body.
    package var ignoresRange = false
    /// The error of the last failed request.
    package var lastFailure = ""

    package init(policy: RetryPolicy) {
        self.policy = policy
        savings = policy.budgetCap * 100
    }

    package var isOpen: Bool { circuit != .closed }

    /// Asks to send the first request of an operation. It earns the host a part of a retry.
    package mutating func admit(now: Duration, blob: String? = nil) -> Admission {
        if isOpen, noteTried(blob) { return .go }
        switch circuit {
        case .closed: break
        case .open(let until):
            guard now >= until else { return .refuse(until - now) }
            beginProbe(of: blob, now: now)
        case .probing(let since):
            // A probe that never reported back (its task was cancelled) must not block the circuit for ever.
            guard now >= since + policy.circuitOpenTime else { return .refuse(since + policy.circuitOpenTime - now) }
            beginProbe(of: blob, now: now)
        }
        savings = min(savings + policy.budgetPercent, policy.budgetCap * 100)
        return .go
    }

    /// Gives every other blob a new try. Otherwise a form that is lost could take every probe, and keep readers from
    /// one that has recovered. A mirror is not needed for that, and its tries cost readers time.
    private mutating func beginProbe(of blob: String?, now: Duration) {
        circuit = .probing(since: now)
        if !isMirror { triedBlobs = blob.map { [$0] } ?? [] }
    }

    /// Notes that a blob was asked for. Returns whether it is new and within the limit.
    @discardableResult
    private mutating func noteTried(_ blob: String?) -> Bool {
        guard let blob, triedBlobs.count < Self.maxTriedBlobs else { return false }
        return triedBlobs.insert(blob).inserted
    }

    /// Asks to send a request again; false when the budget is used up or the circuit is open.
    package mutating func admitRetry() -> Bool {
        // The cost includes the part that `admit` will add for the repeated request, so that retries earn nothing.
        let cost = 100 + policy.budgetPercent
        guard circuit == .closed, savings >= cost else { return false }
        savings -= cost
        return true
    }

    /// Notes that the host answered with any status but 5xx. Returns whether this closed the circuit.
    package mutating func succeeded() -> Bool {
        failures = 0
        triedBlobs = []
        defer { circuit = .closed }
        return circuit != .closed
    }

    /// Notes that the host did not answer or answered 5xx. Returns whether this opened the circuit. A mirror is not
    /// needed, so it is not asked for a while after its first failure, and longer after each further one: its probes
    /// cost readers time.
    package mutating func failed(now: Duration, isMirror: Bool = false, blob: String? = nil) -> Bool {
        failures += 1
        self.isMirror = isMirror
        noteTried(blob)
        let pause: Duration = Backoff(
            first: policy.circuitOpenTime, limit: policy.circuitOpenTime * (isMirror ? 16 : 1)
        )
        .delay(afterFailures: failures, random: 0)
        switch circuit {
        case .open: return false
        case .probing:
            circuit = .open(until: now + pause)
            return false
        case .closed:
            guard isMirror || failures >= policy.circuitThreshold else { return false }
            circuit = .open(until: now + pause)
            return true
        }
    }
}
