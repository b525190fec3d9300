import ChunkCore

/// Schedules one request to every member, within limits on connections and time. Pure value; `now` is any monotonic
/// clock. The caller must end each request within its timeout.
package struct Survey: Sendable {
    /// Each has its own connection and at most one report in memory: 128 × 128 KiB = 16 MiB.
    package static let maxRequests: Int = 128
    package static let requestTimeout: Duration = .seconds(3)
    /// Enough for 10,000 nodes of which 1,500 hang.
    package static let timeout: Duration = .seconds(45)

    /// Why a member's report is missing.
    package enum Failure: String, Error, Sendable {
        case dead, unreachable, timeout, busy
        /// Either side rejected the other's certificate.
        case refused
        case invalidResponse = "invalid_response"
        /// The survey ran out of time.
        case notAsked = "not_asked"
    }

    package private(set) var failures: [NodeName: Failure] = [:]
    private var waiting: ArraySlice<NodeName>
    private var running: Set<NodeName> = []
    private let deadline: Duration

    /// Suspects are asked last, since they are the most likely to hang. Members that have left are ignored.
    package init(members: [(name: NodeName, state: MemberState)], now: Duration) {
        waiting = (members.filter { $0.state == .alive } + members.filter { $0.state == .suspect }).map(\.name)[...]
        deadline = now + Self.timeout
        for member in members where member.state == .dead { failures[member.name] = .dead }
    }

    package var isFinished: Bool { waiting.isEmpty && running.isEmpty }

    /// The members to ask now. Call it at the start and after each `finish`.
    package mutating func next(now: Duration) -> [NodeName] {
        if now + Self.requestTimeout > deadline {
            while let name = waiting.popFirst() { failures[name] = .notAsked }
        }
        let names: [NodeName] = Array(waiting.prefix(Self.maxRequests - running.count))
        waiting = waiting.dropFirst(names.count)
        running.formUnion(names)
        return names
    }

    /// Ends a request. Returns false if it has ended before.
    @discardableResult
    package mutating func finish(_ name: NodeName, failure: Failure?) -> Bool {
        guard running.remove(name) != nil else { return false }
        failures[name] = failure
        return true
    }

    /// How long a result is reused. It grows with the cost, so clients that poll cause about 100 requests per second.
    package static func lifetime(nodes: Int) -> Duration {
        min(max(.milliseconds(10 * nodes), .milliseconds(500)), .seconds(60))
    }
}
