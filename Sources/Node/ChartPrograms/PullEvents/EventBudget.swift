/// Limits the pulls that the controller follows up, and with them its requests and its memory. A value: time is an
/// argument.
struct EventBudget {
    static let period: Duration = .seconds(10)
    static let perPeriod: Int = 200
    /// One namespace cannot use up the budget of the others.
    static let perNamespace: Int = 50

    private var start: Duration = .zero
    private var total: Int = 0
    private var used: [String: Int] = [:]

    mutating func admit(_ namespace: String, now: Duration) -> Bool {
        if now - start >= Self.period { (start, total, used) = (now, 0, [:]) }
        guard total < Self.perPeriod, used[namespace, default: 0] < Self.perNamespace else { return false }
        total += 1
        used[namespace, default: 0] += 1
        return true
    }
}
