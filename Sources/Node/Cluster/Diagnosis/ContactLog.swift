/// Recent failures to exchange gossip, from which `PeerDiagnosis` explains missing nodes. It influences no decision.
/// A value: time is an argument.
struct ContactLog {
    /// Consecutive failures at one address.
    struct Streak {
        var fault: PeerFault
        var detail: String
        /// The boot id of the member that was called; nil for a seed or a client.
        let boot: UInt64?
        let first: Duration
        var last: Duration
        var count: Int = 1
        var logged: Set<PeerFault> = []

        /// Requests that were in flight together fail together, so the count alone is not enough.
        var isRepeated: Bool { count >= 3 && last - first >= .seconds(2) }
        var isConfirmed: Bool { isRepeated || !fault.mayBeTransient }

        func isRecent(_ now: Duration) -> Bool { now - last < ContactLog.retention }
    }

    /// Limits of addresses, at up to 1 KiB each. Clients have their own table, so strangers displace no member.
    static let maxOutgoing: Int = 256
    static let maxIncoming: Int = 32
    static let retention: Duration = .seconds(60)
    /// Every member is probed about once per second, whatever the size of the cluster.
    static let maxSilence: Duration = .seconds(30)

    /// By `ip:port`.
    private(set) var outgoing: [String: Streak] = [:]
    /// By the client's IP address.
    private(set) var incoming: [String: Streak] = [:]
    /// The first and last of the answers that members gave since any node last sent a request to this one.
    private var oneWay: ClosedRange<Duration>?
    var seeds: Seeds = Seeds()
    var seedProblems: [SeedProblem] = []

    /// Returns true when the streak first confirms this fault.
    @discardableResult
    mutating func noteFailure(
        _ fault: PeerFault, _ detail: String, at address: String, boot: UInt64? = nil, now: Duration
    ) -> Bool {
        if let boot, outgoing[address]?.boot != boot { outgoing[address] = nil }
        let streak: Streak = Streak(fault: fault, detail: detail, boot: boot, first: now, last: now)
        Self.add(streak, at: address, to: &outgoing, limit: Self.maxOutgoing)
        return outgoing[address]?.isConfirmed == true && outgoing[address]?.logged.insert(fault).inserted == true
    }

    mutating func noteRefusal(_ fault: PeerFault, _ detail: String, from host: String, now: Duration) {
        if incoming[host]?.isRecent(now) == false { incoming[host] = nil }
        let streak: Streak = Streak(fault: fault, detail: detail, boot: nil, first: now, last: now)
        Self.add(streak, at: host, to: &incoming, limit: Self.maxIncoming)
    }

    mutating func noteAnswer(at address: String, now: Duration) {
        // The node that really has the address keeps answering there.
        if outgoing[address]?.fault != .wrongAddress { outgoing[address] = nil }
        // Time in which nothing worked in either direction does not count.
        let start: Duration? = oneWay.flatMap { now - $0.upperBound < Self.maxSilence / 2 ? $0.lowerBound : nil }
        oneWay = min(start ?? now, now)...now
    }

    mutating func noteRequest() { oneWay = nil }

    /// Whether this node reaches others, but none of them reaches it.
    var isOneWay: Bool { oneWay.map { $0.upperBound - $0.lowerBound >= Self.maxSilence } ?? false }

    /// Whether such a node still gets answers.
    func isAnswered(now: Duration) -> Bool { oneWay.map { now - $0.upperBound < Self.maxSilence } ?? false }

    private static func add(_ new: Streak, at key: String, to table: inout [String: Streak], limit: Int) {
        guard var streak: Streak = table[key] else {
            if table.count >= limit, let oldest = table.min(by: { $0.value.last < $1.value.last }) {
                table[oldest.key] = nil
            }
            table[key] = new
            return
        }
        (streak.fault, streak.detail, streak.last) = (new.fault, new.detail, new.last)
        streak.count += 1
        table[key] = streak
    }
}
