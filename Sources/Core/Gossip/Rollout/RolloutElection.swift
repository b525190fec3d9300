import ChunkCore

/// One node's part in choosing who downloads a new build: docs/internals/formats/peer-protocol.md, "Deltas". A value.
///
/// Two leaders only share their download, as all nodes would without an election. So nodes need not agree.
package struct RolloutElection: Sendable {
    package enum Role: Sendable {
        /// It has not seen a leader.
        case candidate
        case follower
        case leader
        /// Its leader has ended the download, well or not.
        case released
    }

    /// The pause between two polls of the trackers. A follower's doubles within this range.
    private static let pauses: ClosedRange<Duration> = Duration.milliseconds(400)...Duration.seconds(5)
    /// Polls without a leader after which a node no longer waits for a better candidate.
    private static let maxIdlePolls: Int = 4

    package private(set) var role: Role = .candidate
    private let own: NodeName
    private let key: UInt64
    private let deadline: Duration
    private var pause: Duration = Self.pauses.lowerBound
    private var idlePolls: Int = 0

    /// - Parameter deadline: when the node stops waiting and leads, since a leader may be slow or lie.
    package init(_ id: WireID, own: NodeName, deadline: Duration) {
        self.own = own
        self.deadline = deadline
        key = Rendezvous.key(id, segment: 0)
    }

    /// What the node announces under the election's ID. The wire format has no roles, so a leader is a half-complete blob.
    package var record: ContentRecord {
        switch role {
        case .candidate, .follower: ContentRecord(.registered)
        case .leader: ContentRecord(.partial, coverage: Coverage(residency: [1], chunkCount: 2))
        case .released: ContentRecord(.gone)
        }
    }

    private var isDecided: Bool { role == .leader || role == .released }

    /// The pause before the next poll. Nil once the node leads or is released.
    /// - Parameter random: from 0 to 1.
    package mutating func nextPause(now: Duration, random: Double) -> Duration? {
        assert(Self.pauses.contains(pause) && (isDecided || idlePolls < Self.maxIdlePolls))
        if !isDecided, now >= deadline { role = .leader }
        return isDecided ? nil : pause * (1 + random / 4)
    }

    /// Takes the result of a poll: the records of live nodes, without those that are gone.
    package mutating func observe(_ records: [(name: NodeName, record: ContentRecord)]) {
        precondition(!isDecided, "a poll after the election")
        let others = records.filter { $0.name != own }
        if others.contains(where: { $0.record.state != .registered }) {
            role = .follower
            pause = min(pause * 2, Self.pauses.upperBound)
        } else if role == .follower {
            role = .released
        } else {
            idlePolls += 1
            let isBest: Bool = Rendezvous.best(1, of: others.map(\.name) + [own], key: key) == [own]
            if isBest || idlePolls == Self.maxIdlePolls { role = .leader }
        }
    }
}
