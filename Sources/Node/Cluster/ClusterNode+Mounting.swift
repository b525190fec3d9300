import Catalogue
import ChunkModel
import ChunkResolution
import Fetching
import Gossip
import Integrity
import PeerNetwork
import Synchronization

/// Finds the nodes that are interested in a blob: the first step of a mount. See docs/internals/formats/content.md, "Announcements and lookups".
extension ClusterNode: MountHandler {
    /// Limits of a mount's wait for trackers: for all of them together, and for one. They are short, since the registry
    /// can serve the mount as well: peers only save its traffic.
    static let trackersPatience = Duration.milliseconds(800)
    static let trackerPatience = Duration.milliseconds(400)
    /// Trackers are asked again after these pauses, since nodes that mount at the same moment reach them one by one.
    /// `turn` is the tracker's place after the one that was asked first.
    static let again: [(pause: Duration, turn: Int)] = [
        (.milliseconds(100), 0), (.milliseconds(300), 0), (.seconds(1), 1), (.seconds(3), 2),
    ]
    /// Time limit of calls to trackers that no mount waits for.
    static let announcePatience = Duration.seconds(2)

    /// Declares the interest of this node in an image. A mount (`isMounting`) waits until a tracker has named other
    /// interested nodes, or the time is over. For an image that was here before, trackers are told later, little by
    /// little.
    package func join(_ image: Digest, blobs: [BlobKey], digests: [Digest?], key: ManifestKey?, isMounting: Bool = true)
        async
    {
        guard state.withLock({ $0.images[image] == nil }), let shared = SharedImage(blobs, digests: digests, key: key)
        else {
            return
        }
        let time = now
        state.withLock { state in
            state.images[image] = shared
            for id in shared.blobs where state.byID[id] == nil {
                state.noteOwn(id, ContentRecord(.registered), now: time)
            }
        }
        guard isMounting else { return }
        await seek(shared.blobs)
        seekAgain(shared.blobs)
    }

    /// Shares the blobs of a joined image with peers, now that their layouts are known.
    package func share(_ blobs: [(key: BlobKey, layout: BlobLayout)], of image: Digest) {
        state.withLock { state in
            guard let shared = state.images[image] else { return }
            for (blob, id) in zip(blobs, shared.blobs) {
                state.share(blob.key, as: id, key: shared.key, layout: blob.layout)
            }
        }
    }

    /// Forgets an image with these blobs, which is no longer here. `alone` are the blobs that no other image has.
    package func part(_ image: Digest, _ keys: [BlobKey], alone: [BlobKey]) {
        let time = now
        let waiters = state.withLock { state -> [Waiting.Waiter] in
            let shared = state.images.removeValue(forKey: image)
            var waiters = state.waiting.take(alone) + state.withdrawMetadata(of: image, now: time)
            for part in shared?.digests ?? [] { waiters += part.map { state.waiting.take(.part($0)) } ?? [] }
            // An id goes with the last image that has it: the images that stay may be private.
            let staying = Set(state.images.values.flatMap(\.blobs))
            let gone =
                zip(keys, shared?.blobs ?? []).filter { alone.contains($0) || !staying.contains($1) }.map(\.1)
                + alone.flatMap { state.swarms[$0]?.ids.map(\.id) ?? [] }
            for id in Set(gone) { state.withdraw(id, now: time) }
            return waiters
        }
        for waiter in waiters { waiter.resume() }
    }

    // MARK: - Asking trackers

    /// Tells one tracker per name that this node is interested, and learns of other interested nodes from it. If the
    /// tracker does not answer or names no node, the next one is asked.
    func seek(_ ids: [WireID]) async {
        let end = now + Self.trackersPatience
        var open = ids
        let turns = state.withLock { $0.announcements.turns($0.index) }
        for turn in 0..<turns {
            let time = now
            guard !open.isEmpty, time < end else { return }
            let calls = state.withLock { $0.ask(open, turn: turn, now: time) }
            let found = await make(calls, within: turns == 1 ? end - time : min(Self.trackerPatience, end - time))
            open.removeAll { found.contains($0) }
        }
    }

    /// Asks trackers again for a few seconds, in the background.
    func seekAgain(_ ids: [WireID]) {
        Task { [weak self] in
            for (pause, turn) in Self.again {
                // This task is never cancelled.
                try? await Task.sleep(for: pause)
                guard let self else { return }
                let calls = state.withLock { [now] in $0.ask(ids, turn: turn, now: now) }
                await make(calls, within: Self.announcePatience)
            }
        }
    }

    /// Tells trackers the changes of our content since the last call.
    func announce() {
        let calls = state.withLock { [now] in $0.announce(now: now) }
        if !calls.isEmpty { Task { await make(calls, within: Self.announcePatience) } }
    }

    /// Makes calls to trackers, all at once. Returns the ids for which a tracker has named a node.
    @discardableResult
    private func make(_ calls: [Announcements.Call], within time: Duration) async -> Set<WireID> {
        await withTaskGroup(of: Set<WireID>.self) { group in
            for call in calls { group.addTask { await self.make(call, within: time) } }
            return await group.reduce(into: []) { $0.formUnion($1) }
        }
    }

    private func make(_ call: Announcements.Call, within time: Duration) async -> Set<WireID> {
        var found: Set<WireID> = []
        var isGood = false
        if let (body, endpoint) = request(call),
            // A tracker that does not answer can be ignored: there are two others.
            let answer = try? await client.mount(body, to: endpoint, timeout: time)
        {
            isGood = true
            found = learn(answer, call)
        }
        state.withLock { [now, isGood] in $0.announcements.ended(call, isGood: isGood, now: now) }
        return found
    }

    private func request(_ call: Announcements.Call) -> ([UInt8], PeerEndpoint)? {
        let (message, address) = state.withLock { state in
            (MountMessage(call, by: state.membership.own), state.membership.member(call.tracker)?.record.address)
        }
        guard let address = address.flatMap({ PeerAddress($0) }), let body = try? message.encoded() else { return nil }
        return (body, PeerEndpoint(name: call.tracker, address: address))
    }

    private func learn(_ answer: [UInt8], _ call: Announcements.Call) -> Set<WireID> {
        guard !answer.isEmpty, let message = try? MountMessage(bytes: answer) else { return [] }
        // A tracker of version 1 sends records of nodes, which are signed.
        if !message.items.isEmpty, let frame = verified(answer, from: call.tracker) {
            perform(handle(.received(frame, from: call.tracker)))
        }
        return state.withLock { [now] in $0.learn(message, about: Set(call.sought), now: now) }
    }

    // MARK: - As a tracker

    /// Answers a node that tells what it has, and asks for other interested nodes.
    package func mount(_ request: [UInt8], from peer: NodeName) async -> [UInt8]? {
        guard let frame = verified(request, from: peer), let message = try? MountMessage(bytes: request) else {
            return nil
        }
        perform(handle(.received(frame, from: peer)))
        guard let seek = message.seek else {
            let answer = state.withLock { $0.answerOfVersion1(frame.items, for: peer) }
            return answer.items.isEmpty ? [] : try? answer.encoded()
        }
        let (named, calls) = state.withLock { [now] in $0.answer(seek, for: peer, now: now) }
        if !calls.isEmpty { Task { await make(calls, within: Self.trackerPatience) } }
        return named.isEmpty ? [] : try? MountMessage(named: named).encoded()
    }
}
