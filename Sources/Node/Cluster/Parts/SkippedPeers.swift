import LinuxSystem
import ChunkCore

/// The peers that are not asked for whole blobs and pieces. A value.
///
/// A peer is skipped for one repository only, since it may have forwarded that origin's delays or wrong bytes. A slow link
/// concerns all.
struct SkippedPeers {
    enum Fault {
        case failed
        /// It lengthens the backoff.
        case timedOut
        /// The peer used up a piece's whole time, which is too costly to try again at once.
        case stalled
        /// A piece that the peer had was still arriving at its timeout.
        case slowLink
    }

    private struct Record {
        var failures: Int = 0
        /// The position of its last pause in `pauses`.
        var step: Int = 0
        var backoffEnd: Duration = .zero
        var distrustEnd: Duration = .zero
        var lastFault: Duration = .zero
    }

    /// A pull can take an hour, so a peer that has restarted must get another chance.
    private static let pauses = Backoff(first: .seconds(15), limit: .seconds(86_400))
    /// A slow peer is skipped for at least two minutes.
    private static let firstSlowStep: Int = 4
    private static let maxFailures: Int = 3
    /// How long a peer is skipped after wrong bytes, and how long any record outlives its effect.
    private static let memory: Duration = .seconds(600)

    /// The key of the records that apply to every repository.
    private static let all: String = ""

    private var records: [String: [NodeName: Record]] = [:]

    /// - Parameter isLastResort: the origin has failed, so that only wrong bytes count.
    func peers(of repository: String, isLastResort: Bool, now: Duration) -> Set<NodeName> {
        let applicable = [repository, Self.all].flatMap { records[$0] ?? [:] }
        return Set(applicable.filter { now < $1.distrustEnd || now < $1.backoffEnd && !isLastResort }.map(\.key))
    }

    mutating func noteSuccess(of peer: NodeName, in repository: String) {
        for key in [repository, Self.all] { records[key]?[peer]?.failures = 0 }
    }

    mutating func note(_ fault: Fault, of peer: NodeName, in repository: String, now: Duration) {
        change(peer, fault == .slowLink ? Self.all : repository, now) { record in
            // Requests that were in flight together are one incident.
            guard now >= record.backoffEnd else { return }
            record.failures += 1
            guard fault == .stalled || record.failures >= Self.maxFailures else { return }
            record.step = max(record.step + 1, fault == .failed ? 1 : Self.firstSlowStep)
            record.failures = 0
            record.backoffEnd = now + Self.pauses.delay(afterFailures: record.step)
        }
    }

    mutating func noteWrongBytes(of peer: NodeName, in repository: String, now: Duration) {
        change(peer, repository, now) { $0.distrustEnd = now + Self.memory }
    }

    private mutating func change(
        _ peer: NodeName, _ repository: String, _ now: Duration, _ body: (inout Record) -> Void
    ) {
        records = records.mapValues { $0.filter { now < max($1.lastFault, $1.backoffEnd) + Self.memory } }
            .filter { !$1.isEmpty }
        records[repository, default: [:]][peer, default: Record()].lastFault = now
        body(&records[repository, default: [:]][peer, default: Record()])
    }
}
