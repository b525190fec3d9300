import ChunkModel
import Synchronization

/// The peers that one pull of a model avoids. Other pulls are unaffected, because a peer may only have forwarded the
/// delays or the wrong bytes of this model's origin. Thread-safe.
package final class PeerReputation: Sendable {
    private struct Record {
        var failures: Int = 0
        var avoidedUntil: Duration = .zero
        /// It doubles each time. A pull can take an hour, so a peer that has restarted must get another chance.
        var nextPause: Duration = .seconds(15)
        var hasLied: Bool = false
    }

    private static let maxFailures: Int = 3

    private let records: Mutex<[NodeName: Record]> = Mutex([:])

    package init() {}

    func avoided(now: Duration) -> Set<NodeName> {
        records.withLock { Set($0.filter { $1.hasLied || now < $1.avoidedUntil }.keys) }
    }

    func noteSuccess(of peer: NodeName) { records.withLock { $0[peer]?.failures = 0 } }

    /// - Parameter hasStalled: the peer used up a piece's whole time, which is too costly to try again at once.
    func noteFailure(of peer: NodeName, hasStalled: Bool, now: Duration) {
        records.withLock { records in
            var record: Record = records[peer] ?? Record()
            guard now >= record.avoidedUntil else { return }
            record.failures += 1
            if hasStalled || record.failures >= Self.maxFailures {
                if hasStalled { record.nextPause *= 8 }
                (record.failures, record.avoidedUntil) = (0, now + record.nextPause)
                record.nextPause *= 2
            }
            records[peer] = record
        }
    }

    func noteLie(of peer: NodeName) { records.withLock { $0[peer, default: Record()].hasLied = true } }
}
