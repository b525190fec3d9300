import ChunkModel
import Concurrency
import Gossip
import PeerNetwork
import Synchronization

/// Tells trackers what this node has, asks them which nodes are interested in a blob, and answers as a tracker. See
/// docs/internals/formats/content.md, "Announcements and lookups". Thread-safe.
final class Trackers: MountHandler {
    /// Time limit of calls to trackers that no mount waits for.
    static let announcePatience = Duration.seconds(2)

    private let view: ClusterView
    private let client: PeerClient
    private let gossip: GossipShell

    init(_ view: ClusterView, client: PeerClient, gossip: GossipShell) {
        (self.view, self.client, self.gossip) = (view, client, gossip)
    }

    // MARK: - Asking trackers

    /// Tells one tracker per name that this node is interested, and learns of other interested nodes from it. If the
    /// tracker does not answer or names no node, the next one is asked.
    func seek(_ ids: [WireID]) async { await Self.batches(ids).concurrentMap { await self.seek(batch: $0) } }

    /// A model can have more files than one call can name.
    private static func batches(_ ids: [WireID]) -> [[WireID]] {
        let size: Int = Announcements.Limits().itemsPerCall
        return stride(from: 0, to: ids.count, by: size).map { Array(ids[$0...].prefix(size)) }
    }

    private func seek(batch ids: [WireID]) async {
        let end = view.now + TrackerSchedule.trackersPatience
        var open = ids
        let turns = view.state.withLock { $0.announcements.turns($0.index) }
        for turn in 0..<turns {
            let time = view.now
            guard !open.isEmpty, time < end else { return }
            let calls = view.state.withLock { $0.announcements.ask(open, turn: turn, $0.index, now: time) }
            let found = await make(
                calls, within: turns == 1 ? end - time : min(TrackerSchedule.trackerPatience, end - time))
            open.removeAll { found.contains($0) }
        }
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
                await make(calls, within: Self.announcePatience)
            }
        }
    }

    /// Tells trackers the changes of our content since the last call. `fetching` are the blobs being fetched.
    func announce(fetching: Set<WireID>) {
        let calls = view.state.withLock { [now = view.now] in
            $0.announcements.turn($0.index, now: now, isFetching: fetching.contains)
        }
        if !calls.isEmpty { Task { await make(calls, within: Self.announcePatience) } }
    }

    /// Makes calls to trackers, all at once. Returns the ids for which a tracker has named a node.
    @discardableResult
    private func make(_ calls: [Announcements.Call], within time: Duration) async -> Set<WireID> {
        Set(await calls.concurrentMap { await self.make($0, within: time) }.joined())
    }

    private func make(_ call: Announcements.Call, within time: Duration) async -> Set<WireID> {
        var found: Set<WireID> = []
        var isGood = false
        let message: MountMessage = MountMessage(call, by: view.state.withLock { $0.membership.own })
        if let endpoint = view.endpoint(of: call.tracker), let body = try? message.encoded(),
            // A tracker that does not answer can be ignored: there are two others.
            let answer = try? await client.mount(body, to: endpoint, timeout: time)
        {
            isGood = true
            found = learn(answer, call)
        }
        view.state.withLock { [now = view.now, isGood] in $0.announcements.ended(call, isGood: isGood, now: now) }
        return found
    }

    private func learn(_ answer: [UInt8], _ call: Announcements.Call) -> Set<WireID> {
        guard !answer.isEmpty, let message = try? MountMessage(bytes: answer) else { return [] }
        // A tracker of version 1 sends records of nodes, which are signed.
        if !message.items.isEmpty { gossip.receive(answer, from: call.tracker) }
        return view.state.withLock { [now = view.now] in $0.learn(message, about: Set(call.sought), now: now) }
    }

    // MARK: - As a tracker

    /// Answers a node that tells what it has, and asks for other interested nodes.
    func mount(_ request: [UInt8], from peer: NodeName) async -> [UInt8]? {
        guard let frame = gossip.verified(request, from: peer), let message = try? MountMessage(bytes: request) else {
            return nil
        }
        gossip.post(.received(frame, from: peer))
        guard let seek = message.seek else {
            let answer = view.state.withLock { $0.answerOfVersion1(frame.items, for: peer) }
            return answer.items.isEmpty ? [] : try? answer.encoded()
        }
        let (named, calls) = view.state.withLock { [now = view.now] in $0.answer(seek, for: peer, now: now) }
        if !calls.isEmpty { Task { await make(calls, within: TrackerSchedule.trackerPatience) } }
        return named.isEmpty ? [] : try? MountMessage(named: named).encoded()
    }
}
