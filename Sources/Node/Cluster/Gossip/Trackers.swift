import ChunkCore
import Concurrency
import FetchScheduling
import Gossip
import PeerNetwork
import Synchronization

/// Tells trackers what this node has, asks them which nodes are interested in a blob, and answers as a tracker. See
/// docs/internals/formats/cluster.md, "Announcements and lookups". Thread-safe.
final class Trackers: MountHandler {
    /// Time limit of calls to trackers that no mount waits for.
    static let announceTimeout = Duration.seconds(2)

    /// Limit of the time for which a direct query waits for this node to restore its stored images.
    static let restoreTimeout: Duration = .seconds(3)
    /// Limit of direct queries that wait. They must leave room for lookups among the server's 128 mount requests.
    private static let maxWaitingQueries: Int = 32

    /// Updates this node's records of these blobs.
    let refresh: Mutex<@Sendable ([WireID]) -> Void> = Mutex({ _ in })
    /// What is still being restored, so that this node's records are incomplete.
    let restoring: Mutex<Set<ClusterNode.StoredContent>> = Mutex([])
    var isRestoring: Bool { restoring.withLock { !$0.isEmpty } }
    /// Number of direct queries that wait for that.
    let waitingQueries: Atomic<Int> = Atomic(0)
    private let view: ClusterView
    private let client: PeerClient
    private let gossip: GossipShell

    init(_ view: ClusterView, client: PeerClient, gossip: GossipShell) {
        (self.view, self.client, self.gossip) = (view, client, gossip)
    }

    // MARK: - Asking trackers

    /// Tells one tracker per name that this node is interested, and learns of other interested nodes from it. If the
    /// tracker does not answer or names no node, the next one is asked.
    /// - Parameter timeout: replaces the short limits of a mount.
    /// - Returns: the ids for which no node was named.
    @discardableResult
    func seek(_ ids: [WireID], timeout: Duration? = nil) async -> [WireID] {
        Array(await Self.batches(ids).concurrentMap { await self.seek(batch: $0, timeout: timeout) }.joined())
    }

    /// `seek`, then `confirm` in the time that is left.
    func seekAndConfirm(_ ids: [WireID]) async {
        let start: Duration = view.now
        await seek(ids)
        await confirm(ids, within: timeToConfirm(since: start))
    }

    /// What is left for `confirm` of a mount's lookup that began at `start`.
    func timeToConfirm(since start: Duration) -> Duration {
        min(TrackerSchedule.trackerTimeout, start + TrackerSchedule.trackersTimeout - view.now)
    }

    /// The lookup before a full download. It asks twice, to find the nodes that begin at the same moment, and waits for
    /// a late tracker if no other has named a node.
    /// - Parameter isSmall: a further copy from the registry would cost less than the pause before the second question.
    func seekForDownload(_ ids: [WireID], isSmall: Bool) async {
        let end: Duration = view.now + TrackerSchedule.downloadTimeout
        func ask() async {
            let start: Duration = view.now
            let open: [WireID] = await seek(ids).filter { !view.isCompleteOnPeer($0) }
            // Half the limit, since a timer can expire a little early.
            if view.now - start > TrackerSchedule.trackerTimeout / 2 {
                await seek(open, timeout: end - view.now)
            }
        }
        await ask()
        if !isSmall, !ids.allSatisfy(view.isCompleteOnPeer) {
            // If it is cancelled, the result is no longer needed.
            try? await Task.sleep(for: TrackerSchedule.settling)
            await ask()
        }
        await confirm(ids, within: max(TrackerSchedule.trackerTimeout, end - view.now))
    }

    /// Asks a few nodes for their own records. Announcements lag, so trackers do not know yet that a node has just
    /// completed a blob, or has just restarted with it.
    func confirm(_ ids: [WireID], within time: Duration, onlyNewcomers: Bool = false) async {
        // Nodes that restart together would wait for each other.
        guard time > .zero, !isRestoring else { return }
        let state: ClusterState = view.snapshot
        let (open, nodes) = state.unconfirmed(ids, now: view.now)
        let newcomers: [ClusterState.Newcomer] = state.recentNewcomers(now: view.now)
        await nodes.concurrentMap { node in
            let newcomer: ClusterState.Newcomer? = newcomers.first { $0.name == node }
            if newcomer?.wasAwaited == false {
                await self.query(newcomer: node, about: open, silence: time)
            } else if newcomer != nil || !onlyNewcomers {
                await self.query(node, about: open, within: time)
            }
        }
    }

    private func query(_ node: NodeName, about ids: [WireID], within time: Duration) async {
        await Self.batches(ids).concurrentMap { [own = view.state.withLock { $0.membership.own }] blobs in
            var message = MountMessage(items: [.record(own)])
            message.seek = MountMessage.Seek(blobs: blobs, limit: 0, isTracker: true)
            _ = await self.send(message, to: node, within: time)
        }
    }

    /// A node that holds the query but answers a probe is restoring its images, and is waited for once. One that
    /// answers neither is given up after `silence`.
    private func query(newcomer node: NodeName, about ids: [WireID], silence: Duration) async {
        guard let endpoint: PeerEndpoint = view.endpoint(of: node) else { return }
        let start: Duration = view.now
        await withTaskGroup(of: Bool.self) { group in
            group.addTask { [self] in
                await query(node, about: ids, within: Self.restoreTimeout)
                if !Task.isCancelled, view.now - start > silence { view.state.withLock { $0.noteAwaited(node) } }
                return true
            }
            group.addTask { [client] in
                // It is cancelled when the query has ended.
                guard (try? await Task.sleep(for: silence / 4)) != nil else { return true }
                return await client.ignoresProbe(endpoint, inSmallPackets: false, within: silence * 3 / 4)
            }
            while await group.next() == false {}
            group.cancelAll()
        }
    }

    /// A model can have more files than one call can name.
    private static func batches(_ ids: [WireID]) -> [[WireID]] {
        let size: Int = Announcements.Limits().itemsPerCall
        return stride(from: 0, to: ids.count, by: size).map { Array(ids[$0...].prefix(size)) }
    }

    private func seek(batch ids: [WireID], timeout: Duration?) async -> [WireID] {
        let end: Duration = view.now + (timeout ?? TrackerSchedule.trackersTimeout)
        let limit: Duration = timeout.map { $0 / 2 } ?? TrackerSchedule.trackerTimeout
        var open = ids
        let turns = view.state.withLock { $0.announcements.turns($0.index) }
        for turn in 0..<turns {
            let time = view.now
            guard !open.isEmpty, time < end else { break }
            let calls = view.state.withLock { $0.announcements.ask(open, turn: turn, $0.index, now: time) }
            // No mount waits for a tracker that does not answer probes.
            let selector: PeerSelector = view.state.withLock { $0.selector }
            let silent: [Announcements.Call] = calls.filter { selector.failsProbes($0.tracker) }
            if !silent.isEmpty { Task { await make(silent, within: Self.announceTimeout) } }
            let found = await make(
                calls.filter { !selector.failsProbes($0.tracker) },
                within: turns == 1 ? end - time : min(limit, end - time))
            open.removeAll { found.contains($0) }
        }
        return open
    }

    /// Asks trackers again for a few seconds, in the background. `publish` updates this node's records first.
    func seekAgain(_ ids: [WireID], publish: @escaping @Sendable () -> Void = {}) {
        Task { [weak self] in
            for (pause, turn) in TrackerSchedule.again {
                // This task is never cancelled.
                try? await Task.sleep(for: pause)
                guard let self else { return }
                publish()
                let calls = view.state.withLock { [now = view.now] state in
                    Self.batches(ids).flatMap { state.announcements.ask($0, turn: turn, state.index, now: now) }
                }
                await make(calls, within: Self.announceTimeout)
            }
        }
    }

    /// Tells trackers the changes of our content since the last call. `fetching` are the blobs being fetched.
    func announce(fetching: Set<WireID>) {
        let calls = view.state.withLock { [now = view.now] in
            $0.announcements.turn($0.index, now: now, isFetching: fetching.contains)
        }
        if !calls.isEmpty { Task { await make(calls, within: Self.announceTimeout) } }
    }

    /// Makes calls to trackers, all at once. Returns the ids for which a tracker has named a node.
    @discardableResult
    private func make(_ calls: [Announcements.Call], within time: Duration) async -> Set<WireID> {
        Set(await calls.concurrentMap { await self.make($0, within: time) }.joined())
    }

    private func make(_ call: Announcements.Call, within time: Duration) async -> Set<WireID> {
        let message: MountMessage = MountMessage(call, by: view.state.withLock { $0.membership.own })
        let found: Set<WireID>? = await send(message, to: call.tracker, within: time)
        view.state.withLock { [now = view.now] in $0.announcements.ended(call, isGood: found != nil, now: now) }
        return found ?? []
    }

    /// Returns the ids for which the answer has named a node; nil without an answer, which costs only hints.
    private func send(_ request: MountMessage, to node: NodeName, within time: Duration) async -> Set<WireID>? {
        guard let endpoint = view.endpoint(of: node), let body = try? request.encoded(),
            let answer = try? await client.mount(body, to: endpoint, timeout: time)
        else { return nil }
        guard !answer.isEmpty, let message = try? MountMessage(bytes: answer) else { return [] }
        return view.state.withLock { [now = view.now] in
            $0.learn(message, about: Set(request.seek?.blobs ?? []), now: now)
        }
    }

    // MARK: - As a tracker

    /// Answers a node that tells what it has, and asks for other interested nodes.
    func mount(_ request: [UInt8], from peer: NodeName) async -> [UInt8]? {
        guard let frame = gossip.verified(request, from: peer), let message = try? MountMessage(bytes: request) else {
            return nil
        }
        gossip.post(.received(frame, from: peer))
        guard let seek = message.seek else { return [] }
        if seek.limit == 0 { return await ownRecords(of: seek.blobs) }
        let (named, calls) = view.state.withLock { [now = view.now] in $0.answer(seek, for: peer, now: now) }
        for pause in calls.isEmpty ? [] : [.zero, TrackerSchedule.secondExchange] {
            Task {
                try await Task.sleep(for: pause)
                await make(calls, within: TrackerSchedule.trackerTimeout)
            }
        }
        return named.isEmpty ? [] : try? MountMessage(named: named).encoded()
    }

    /// Returns when this node has restored its stored images, or at `end`.
    func waitUntilRestored(end: Duration) async {
        while isRestoring, view.now < end, !Task.isCancelled {
            // If it is cancelled, the loop ends.
            try? await Task.sleep(for: .milliseconds(20))
        }
    }

    /// Answers a direct query with the state of this moment.
    private func ownRecords(of ids: [WireID]) async -> [UInt8]? {
        let mayWait: Bool = waitingQueries.add(1, ordering: .relaxed).newValue <= Self.maxWaitingQueries
        defer { waitingQueries.subtract(1, ordering: .relaxed) }
        if mayWait { await waitUntilRestored(end: view.now + Self.restoreTimeout) }
        refresh.withLock { $0 }(ids)
        let named: [MountMessage.Named] = view.state.withLock { $0.ownRecords(of: ids) }
        return named.isEmpty ? [] : try? MountMessage(named: named).encoded()
    }
}
