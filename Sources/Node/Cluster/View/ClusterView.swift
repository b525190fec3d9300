import AgentTelemetry
import ChunkCore
import ControlAPI
import FetchScheduling
import Gossip
import LinuxSystem
import Logging
import PeerNetwork
import Synchronization
import Telemetry

/// This node's view of the cluster: members, their content, and the experience with each. Thread-safe.
///
/// The lock is never held during I/O. A component may take it while it holds its own lock, but never the reverse.
final class ClusterView: Sendable {
    var own: NodeName { name.withLock { $0 } }
    private let name: Mutex<NodeName>
    let state: Mutex<ClusterState>
    let contacts: Mutex<ContactLog> = Mutex(ContactLog())
    let nameConflicts: Mutex<NameConflicts> = Mutex(NameConflicts())
    let clockSteps: Mutex<ClockSteps> = Mutex(ClockSteps())
    let removed: Mutex<RemovedMembers> = Mutex(RemovedMembers())
    let holderRoles = Mutex(HolderRoles())
    let hasHolders = Atomic(false)
    let metrics: AgentMetrics
    let clusterMetrics: ClusterMetrics
    let logger: Logger
    private let start: Monotonic = .now
    /// Number of entries that each full table had refused at the last check, and the time of the last log line about
    /// them.
    private let refused = Mutex<(counts: [String: Int], logged: Duration?)>(([:], nil))

    init(_ record: NodeRecord, metrics: AgentMetrics, clusterMetrics: ClusterMetrics, logger: Logger) {
        (self.metrics, self.clusterMetrics, self.logger) = (metrics, clusterMetrics, logger)
        name = Mutex(record.name)
        var configuration = MembershipConfiguration()
        configuration.rejoinInterval = .seconds(10)
        configuration.settlingRounds = 10
        state = Mutex(
            ClusterState(
                membership: Membership(
                    configuration: configuration, own: record, seed: Monotonic.now.nanoseconds ^ record.boot, now: .zero
                ),
                selector: PeerSelector(own: record.name)))
        state.withLock { _ = $0.index.setMember(own, zone: record.zone, now: .zero) }
    }

    /// Gives a node that has had no contact with others another name. Its record is unsigned afterwards.
    func rename(to new: NodeName) {
        state.withLock { [now] state in
            state.rename(to: new, seed: Monotonic.now.nanoseconds, now: now)
            name.withLock { $0 = new }
        }
    }

    /// Monotonic time since this object was made. The state machines use this clock.
    var now: Duration { .nanoseconds(Int64(Monotonic.now.nanoseconds - start.nanoseconds)) }

    /// Whether this node knows no other one that lives.
    var isAlone: Bool { state.withLock { $0.membership.counts.alive } <= 1 }

    /// A copy of the state, from which large clusters are described without the lock. Gossip, serving and the event
    /// loops need that. The copy shares its memory with the original until that changes.
    var snapshot: ClusterState { state.withLock { $0 } }

    /// The members of a snapshot, without those that were removed from the cluster.
    func members(of state: ClusterState) -> [Member] {
        let removed = removed.withLock { $0 }
        return state.membership.members.filter { !removed.contains($0) }
    }

    /// Nil when the peer is not a member.
    func endpoint(of peer: NodeName) -> PeerEndpoint? {
        let address: String? = state.withLock { $0.membership.member(peer)?.record.address }
        return address.flatMap { PeerAddress($0) }.map { PeerEndpoint(name: peer, address: $0) }
    }

    /// Notes the new state of a blob on this node. Its trackers are told with the next announcement.
    func noteOwn(_ id: WireID, _ record: ContentRecord, isRemembered: Bool = false, seeksPeers: Bool = true) {
        state.withLock { [now] in $0.noteOwn(id, record, isRemembered: isRemembered, seeksPeers: seeksPeers, now: now) }
    }

    /// The same for a layer's id by its own key. Scripts wait for a node's number of complete blobs, to which a further id
    /// must not add. So all of it is announced as a partial blob in which nothing is missing.
    func noteOwn(ofLayer id: WireID, _ record: ContentRecord, isRemembered: Bool = false) {
        guard record.state == .complete else { return noteOwn(id, record, isRemembered: isRemembered) }
        let whole = ContentRecord(.partial, coverage: Coverage(residency: [1], chunkCount: 1))
        noteOwn(id, whole, isRemembered: isRemembered, seeksPeers: false)
        state.withLock { $0.index.forgetHeard(id) }
    }

    /// Whether a live peer has announced all of a blob.
    func isCompleteOnPeer(_ id: WireID) -> Bool {
        state.withLock { $0.index.largestFraction(of: id, besides: own) == 1 }
    }

    /// False when the zone of either node is not known.
    func isInOtherZone(_ peer: NodeName) -> Bool {
        state.withLock { state in
            let (own, other) = (state.membership.own.zone, state.membership.member(peer)?.record.zone ?? "")
            return !own.isEmpty && !other.isEmpty && own != other
        }
    }

    /// Stops all requests to a peer that sent wrong bytes.
    func quarantine(_ peer: NodeName, because detail: String) {
        state.withLock { [now] in $0.selector.quarantine(peer, reason: "wrong_bytes", now: now) }
        clusterMetrics.quarantined["wrong_bytes"].increment()
        metrics.events.note(.peerQuarantined, "\(peer)", detail)
    }

    func noteStarved(_ peer: NodeName) { state.withLock { $0.selector.noteStarved(peer, now: now) } }

    /// The factor for the time limits of requests to the peer.
    func slowdown(of peer: NodeName) -> Int { state.withLock { $0.selector.slowdown(of: peer, now: now) } }

    /// Counts a failed request for metadata. A peer that let it time out is skipped by every kind of transfer, unless it
    /// was allowed to wait, or had too little time.
    func noteFailure(_ error: PeerError, of peer: NodeName, wait: Duration, within time: Duration) {
        metrics.noteFetchError("peer", error.reason)
        guard error.code == .timeout, wait == .zero, time >= .seconds(1) * slowdown(of: peer) else { return }
        state.withLock { [now] in $0.selector.noteSilent(peer, now: now) }
    }

    /// The next request of a search, after any pause that it calls for. Nil when the search is over or cancelled.
    func next(
        in search: inout PeerSearch, avoiding avoided: Set<NodeName> = []
    ) async -> (request: PeerSearch.Request, endpoint: PeerEndpoint)? {
        while !Task.isCancelled {
            switch state.withLock({ search.next($0.selector, $0.index, now: now, avoiding: avoided) }) {
            case nil: return nil
            // If it is cancelled, the loop ends.
            case .pause(let pause): try? await Task.sleep(for: pause)
            case .ask(let request):
                if let endpoint = endpoint(of: request.peer) { return (request, endpoint) }
                search.note(.answered, of: request, now: now)
            }
        }
        return nil
    }

    // MARK: - Metrics

    func updateMetrics() {
        let removed = removed.withLock { $0 }
        let (counts, gone, full, index) = state.withLock { state in
            (state.membership.counts, removed.counts(state.membership.member), state.refusedCounts, state.index)
        }
        noteRefused(full)
        clusterMetrics.members["alive"].set(counts.alive)
        clusterMetrics.members["suspect"].set(counts.suspect - gone.suspect)
        clusterMetrics.members["dead"].set(counts.dead - gone.dead)
        clusterMetrics.members["left"].set(counts.left + gone.suspect + gone.dead)
        clusterMetrics.indexBytes.set(index.byteCount)
    }

    /// Minimum time between two log lines about full tables.
    private static let refusedInterval = Duration.seconds(3600)

    /// Counts the entries that full tables have refused since the last call, and logs them now and then.
    private func noteRefused(_ counts: [String: Int]) {
        let time = now
        let (news, isLogged) = refused.withLock { known -> ([String: Int], Bool) in
            var news: [String: Int] = [:]
            for (table, count) in counts where count > known.counts[table] ?? 0 {
                news[table] = count - (known.counts[table] ?? 0)
            }
            known.counts = counts
            guard !news.isEmpty, known.logged.map({ time - $0 >= Self.refusedInterval }) ?? true else {
                return (news, false)
            }
            known.logged = time
            return (news, true)
        }
        for (table, count) in news { clusterMetrics.refused[table].increment(by: UInt64(count)) }
        guard isLogged else { return }
        logger.warning(
            "a cluster table is full: some nodes or images are unknown to this node, so more data comes from the registry",
            metadata: ["tables": "\(news.keys.sorted().joined(separator: ", "))"])
    }
}
