import ChunkModel
import Gossip
import Integrity
import Synchronization

/// Chooses one node to download a new build, among those that prefetch it and have an earlier one. The others wait, and
/// then take deltas: docs/internals/formats/peer-protocol.md, "Deltas". Thread-safe.
///
/// Two leaders only share their download, as all nodes would without this. So nodes need not agree.
package final class RolloutLeads: Sendable {
    /// The pause between two questions to the trackers doubles within this range.
    private static let pauses: ClosedRange<Duration> = Duration.milliseconds(400)...Duration.seconds(5)
    /// Looks without a leader after which a node no longer waits for a better candidate.
    private static let maxIdleLooks: Int = 4

    private let ids: Mutex<[Digest: WireID]> = Mutex([:])
    private let view: ClusterView
    private let trackers: Trackers

    init(_ view: ClusterView, trackers: Trackers) { (self.view, self.trackers) = (view, trackers) }

    /// Returns true when a leader has ended its download, well or not. Otherwise this node leads until `resign`.
    /// - Parameter bytes: the manifest. Only nodes that have it can take part.
    package func follow(_ manifest: Digest, bytes: [UInt8], until end: ContinuousClock.Instant) async throws -> Bool {
        let id = WireID.metadata(WireID.document(.max, of: manifest), key: ManifestKey(manifest: bytes))
        guard ids.withLock({ $0.updateValue(id, forKey: manifest) }) == nil else { return false }
        view.noteOwn(id, ContentRecord(.registered), seeksPeers: false)
        await trackers.seek([id])
        var (pause, hadLeader, idleLooks): (Duration, Bool, Int) = (Self.pauses.lowerBound, false, 0)
        while .now < end, idleLooks < Self.maxIdleLooks {
            try await Task.sleep(for: pause * Double.random(in: 1...1.25))
            // Trackers do not repeat that a record is gone.
            view.state.withLock { $0.index.forgetHeard(id) }
            await trackers.seek([id])
            let others = view.state.withLock { $0.index.standings(of: id) }.filter { $0.name != view.own }
            if others.contains(where: { $0.record.state != .registered }) {
                (pause, hadLeader) = (min(pause * 2, Self.pauses.upperBound), true)
            } else if hadLeader {
                resign(manifest)
                return true
            } else if Rendezvous.best(1, of: others.map(\.name) + [view.own], key: Rendezvous.key(id, segment: 0))
                == [view.own]
            {
                break
            } else {
                idleLooks += 1
            }
        }
        view.noteOwn(id, ContentRecord(.partial, coverage: Coverage(residency: [1], chunkCount: 2)), seeksPeers: false)
        await trackers.seek([id])
        return false
    }

    /// Call it when the image's layers are announced, or will not be.
    package func resign(_ manifest: Digest) {
        if let id: WireID = ids.withLock({ $0.removeValue(forKey: manifest) }) {
            view.noteOwn(id, ContentRecord(.gone))
        }
    }
}
