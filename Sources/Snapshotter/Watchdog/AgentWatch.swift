/// Tells an agent that is gone from one that restarts. A value: time is an argument.
struct AgentWatch {
    enum Condition {
        case present
        /// It does not respond, and may be restarting.
        case unavailable
        case absent
    }

    /// Longer than an upgrade, and than the liveness probe needs to replace a frozen agent.
    static let defaultLimit = Duration.seconds(180)

    private let limit: Duration
    private(set) var condition = Condition.unavailable
    private var unavailableSince: Duration?

    init(limit: Duration) { self.limit = limit }

    mutating func observe(hasAnswered: Bool, now: Duration) {
        unavailableSince = hasAnswered ? nil : unavailableSince ?? now
        condition = unavailableSince.map { now - $0 >= limit ? .absent : .unavailable } ?? .present
    }

    /// Time until the next probe.
    var pause: Duration { .seconds(condition == .present ? 2 : 1) }
}
