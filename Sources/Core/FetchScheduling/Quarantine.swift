/// Limits of the time for which a source is not asked after it sent wrong bytes.
package struct QuarantineLimits: Sendable, Equatable {
    /// Time after the first bad chunk. It doubles with each further one, up to `longest`.
    package var shortest = Duration.seconds(1)
    package var longest = Duration.seconds(60)
    /// Number of different bad chunks after which the source is asked for nothing of this blob.
    package var maxBadChunks = 4

    package init() {}
}

/// The bad chunks of one blob's source. One bad chunk stops requests for that chunk and all background requests;
/// several stop every request. Both end with time, so that the next read finds a healed source. They end for good when
/// a right chunk comes in place of a bad one.
struct Quarantine {
    private(set) var until: Duration
    private var bad: Set<Int> = []
    private var span: Duration
    private let limits: QuarantineLimits

    init(limits: QuarantineLimits) {
        self.limits = limits
        until = .zero
        span = limits.shortest
    }

    /// Notes that a chunk came with wrong bytes, past caches too.
    mutating func note(chunk: Int, now: Duration) {
        if !bad.isEmpty { span = min(span * 2, limits.longest) }
        bad.insert(chunk)
        until = now + span
    }

    /// Notes that a right chunk came. True when no bad one is left.
    mutating func noteGood(chunk: Int) -> Bool {
        bad.remove(chunk)
        return bad.isEmpty
    }

    /// Whether this chunk may be requested now.
    func allows(_ chunk: Int, _ rank: FetchRank, now: Duration) -> Bool {
        if now >= until { return true }
        return rank == .demand && bad.count < limits.maxBadChunks && !bad.contains(chunk)
    }
}
