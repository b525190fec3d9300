import ChunkCore
import Gossip
import Integrity
import Synchronization

/// Chooses one node to download a new build, among those that prefetch it and have an earlier one. The others wait, and
/// then take deltas. It runs each `RolloutElection` against the trackers. Thread-safe.
package final class RolloutLeads: Sendable {
    private let ids: Mutex<[Digest: WireID]> = Mutex([:])
    private let view: ClusterView
    private let trackers: Trackers

    init(_ view: ClusterView, trackers: Trackers) { (self.view, self.trackers) = (view, trackers) }

    /// Returns true when a leader has ended its download, well or not. Otherwise this node leads until `resign`.
    /// - Parameter bytes: the manifest. Only nodes that have it can take part.
    package func follow(_ manifest: Digest, bytes: [UInt8], until end: ContinuousClock.Instant) async throws -> Bool {
        let id = WireID.metadata(WireID.document(.max, of: manifest), key: ManifestKey(manifest: bytes))
        guard ids.withLock({ $0.updateValue(id, forKey: manifest) }) == nil else { return false }
        let start: ContinuousClock.Instant = .now
        var election = RolloutElection(id, own: view.own, deadline: end - start)
        view.noteOwn(id, election.record, seeksPeers: false)
        await trackers.seek([id])
        while let pause: Duration = election.nextPause(now: start.duration(to: .now), random: .random(in: 0...1)) {
            try await Task.sleep(for: pause)
            // Trackers do not repeat that a record is gone.
            view.state.withLock { $0.index.forgetHeard(id) }
            await trackers.seek([id])
            election.observe(view.state.withLock { $0.index.standings(of: id) })
        }
        if election.role == .released {
            resign(manifest)
            return true
        }
        view.noteOwn(id, election.record, seeksPeers: false)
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
