import ControlAPI

/// Steps of this node's wall clock, which decides whether certificates are valid. It influences no decision. A value:
/// both clocks are arguments.
struct ClockSteps {
    /// The tolerance of certificates, in seconds.
    private static let least: Double = 60
    private static let retention: Duration = .seconds(600)

    /// The wall clock's seconds at monotonic time zero.
    private var offset: Double?
    private var step: (text: String, at: Duration)?

    mutating func note(unixSeconds: Double, now: Duration) {
        let new: Double = unixSeconds - now / .seconds(1)
        defer { offset = new }
        guard let change: Double = offset.map({ new - $0 }), abs(change) >= Self.least else { return }
        step = ("\(change > 0 ? "forward" : "back") by \(Int(abs(change).rounded())) s", now)
    }

    /// Notes the record of an earlier process of this node. Its boot id is its start, in milliseconds since 1970.
    mutating func note(earlierBoot boot: UInt64, unixSeconds: Double, now: Duration) {
        let ahead = Double(boot) / 1000 - unixSeconds
        if ahead >= Self.least { step = ("back by at least \(Int(ahead)) s before the agent started", now) }
    }

    func problems(now: Duration) -> [ClusterProblem] {
        guard let step, now - step.at < Self.retention else { return [] }
        return [
            ClusterProblem(
                reason: "clock_stepped", check: "clock", status: .warn, found: "this node's clock was set \(step.text)",
                advice: "synchronize the node's clock before chunkd or the kubelet starts; "
                    + "sharing is affected only while a wrong clock makes certificates invalid")
        ]
    }
}
