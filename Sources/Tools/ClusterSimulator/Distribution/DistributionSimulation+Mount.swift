import ChunkCore
import FetchScheduling
import Gossip

/// Mounting: the requests to trackers, as the agent makes them, and the reader.
extension DistributionSimulation {
    mutating func mount(_ node: DistributionNode) {
        guard node.isUp else { return }
        node.begun = simulation.now
        if options.loading > .zero {
            node.loaded = simulation.now + options.loading * NetworkModel.unit(&simulation.random)
        }
        announce(node, node.lie == nil ? ContentRecord(.registered) : ContentRecord(.complete))
        var time: Duration = simulation.now
        for (pause, turn) in TrackerSchedule.again where options.objects != .document {
            time += pause
            schedule(.again(node: node.number, turn: turn), at: time)
        }
        schedule(.mounted(node: node.number), at: simulation.now + TrackerSchedule.trackersTimeout)
        schedule(.announce(node: node.number), at: simulation.now + TrackerSchedule.announceInterval)
        seek(node, turn: 0)
    }

    /// Asks the tracker that this turn selects. In a small cluster all trackers are asked.
    mutating func seek(_ node: DistributionNode, turn: Int) {
        node.turn = turn
        let calls = node.announcements.ask([wireID], turn: turn, node.index, now: simulation.now)
        node.asked = Set(calls.map { call(node, $0) })
        if calls.isEmpty { return beginReading(node) }
        for id in node.asked.sorted() {
            schedule(.silent(node: node.number, id: id), at: simulation.now + TrackerSchedule.trackerTimeout)
        }
    }

    mutating func seekAgain(_ node: DistributionNode, turn: Int) {
        guard node.isUp else { return }
        if node.lie == nil { announce(node, node.record) }
        for one in node.announcements.ask([wireID], turn: turn, node.index, now: simulation.now) { _ = call(node, one) }
    }

    /// Sends the announcements that are due.
    mutating func tell(_ node: DistributionNode) {
        guard node.isUp else { return }
        let isFetching = node.reading != nil && node.finished == nil
        for one in node.announcements.turn(node.index, now: simulation.now, isFetching: { _ in isFetching }) {
            _ = call(node, one)
        }
        schedule(.announce(node: node.number), at: simulation.now + TrackerSchedule.announceInterval)
    }

    mutating func call(_ node: DistributionNode, _ call: Announcements.Call) -> UInt64 {
        let id = node.nextCall
        node.nextCall += 1
        node.calls[id] = call
        if let tracker = numbers[call.tracker] { send(.mount(id: id, call), from: node.number, to: tracker) }
        return id
    }

    // MARK: - Trackers

    /// Returns the number of bytes of the answer.
    mutating func answerMount(
        _ id: UInt64, _ call: Announcements.Call, from: Int, at node: DistributionNode
    ) -> Int {
        for item in call.items {
            _ = node.index.apply(
                nodes[from].name, item.blob, version: item.version, item.record, now: simulation.now)
        }
        // A lying tracker does not answer, or names no node.
        if node.lie == .stalling { return 0 }
        var named: [ContentIndex.Named] = []
        if !call.sought.isEmpty, node.lie == nil {
            named = node.index.named(wireID, for: nodes[from].name, limit: call.limit, toTracker: call.isTracker).nodes
            if !call.isTracker {
                for other in node.announcements.exchange(call.sought, node.index, now: simulation.now) {
                    _ = self.call(node, other)
                    schedule(.exchange(node: node.number, other), at: simulation.now + TrackerSchedule.secondExchange)
                }
            }
        }
        let answer = DistributionMessage.mounted(id: id, named)
        counts.mountBytes += answer.byteCount
        send(answer, from: node.number, to: from)
        return answer.byteCount
    }

    mutating func noteMounted(_ id: UInt64, _ named: [ContentIndex.Named], at node: DistributionNode) {
        guard let call = node.calls.removeValue(forKey: id) else { return }
        node.announcements.ended(call, isGood: true, now: simulation.now)
        if !named.isEmpty { node.index.hear(wireID, named, now: simulation.now) }
        goOn(node, id, hasNamed: !named.isEmpty)
    }

    /// Notes that a tracker refused the connection or did not answer in time.
    mutating func noteUnanswered(_ id: UInt64, at node: DistributionNode) {
        guard let call = node.calls.removeValue(forKey: id) else { return }
        node.announcements.ended(call, isGood: false, now: simulation.now)
        if node.asked.contains(id) { node.hasRetried = true }
        goOn(node, id, hasNamed: false)
    }

    /// Continues the mount when none of its requests to trackers is open any more. As long as no tracker has named a
    /// node, the next tracker is asked.
    private mutating func goOn(_ node: DistributionNode, _ id: UInt64, hasNamed: Bool) {
        guard node.asked.remove(id) != nil else { return }
        if hasNamed { node.hasNames = true }
        guard node.asked.isEmpty, node.reading == nil else { return }
        if node.hasNames || node.turn + 1 >= node.announcements.turns(node.index) {
            beginReading(node)
        } else {
            seek(node, turn: node.turn + 1)
        }
    }

    /// Notes what a node has. Its trackers are told later.
    mutating func announce(_ node: DistributionNode, _ record: ContentRecord) {
        node.announced = node.residentCount
        guard let version = node.announcements.set(wireID, record, now: simulation.now) else { return }
        _ = node.index.apply(node.name, wireID, version: version, record, now: simulation.now)
        if record.state == .complete { node.index.forgetHeard(wireID) }
    }

    /// Kills a node. The membership of a real cluster knows this five seconds later; here all nodes know at once.
    mutating func crash(_ node: DistributionNode) {
        guard node.isUp, node.finished == nil else { return }
        node.isUp = false
        counts.crashed += 1
        unfinished -= 1
        simulation.stop(node.number)
        for other in nodes where other.isUp { other.index.forget(node.name, now: simulation.now) }
    }

    // MARK: - Introductions

    /// Does what `Introducer` does.
    mutating func introduce(_ node: DistributionNode) {
        let peers = node.introductions.next(
            for: wireID, chunkCount: layout.index.count, node.selector, node.index, now: simulation.now)
        for number in peers.compactMap({ numbers[$0] }) {
            send(.introduction(id: node.nextCall), from: node.number, to: number)
            node.nextCall += 1
        }
    }

    /// Does what `PeerResponder.residency` does.
    mutating func answerIntroduction(from: Int, at node: DistributionNode) {
        guard node.lie == nil, simulation.now >= node.loaded else { return }
        node.index.noteInterest(of: nodes[from].name, in: wireID, now: simulation.now)
        node.selector.noteReady(nodes[from].name, for: wireID)
        if let window = ResidencyWindow(whole: node.residency) { send(.residency(window), from: node.number, to: from) }
    }

    // MARK: - The reader

    mutating func beginReading(_ node: DistributionNode) {
        guard node.reading == nil, node.lie == nil else { return }
        if simulation.now < node.loaded {
            return schedule(.mounted(node: node.number), at: node.loaded)
        }
        if options.objects?.isRelayed == true, !node.hasSettled {
            node.hasSettled = true
            return schedule(.settled(node: node.number), at: simulation.now + TrackerSchedule.settling)
        }
        if options.prefetches {
            let wait: Duration = TrackerSchedule.headStart(for: [wireID], own: node.name, node.index)
            let start: Duration = node.prefetchStart ?? simulation.now + wait
            node.prefetchStart = start
            if simulation.now < start { return schedule(.mounted(node: node.number), at: start) }
        }
        node.reading = 0
        read(node)
    }

    /// Lets the reader continue to the next chunk that is not resident.
    mutating func read(_ node: DistributionNode) {
        while let position = node.reading, node.finished == nil {
            guard position < reads.count else {
                node.finished = simulation.now
                unfinished -= 1
                return
            }
            let chunk = reads[position]
            if let kind = options.objects {
                // A pull has up to 16 pieces on their way, and containerd three blobs.
                for number in (chunk..<node.resident.count).prefix(kind == .piece ? 16 : 3) {
                    search(number, kind, at: node)
                }
                guard node.resident[chunk] else { return }
                node.reading = position + 1
                continue
            }
            if options.prefetches {
                guard node.resident[chunk] else { return prefetch(at: node) }
                node.reading = position + 1
                continue
            }
            if node.resident[chunk] {
                node.reading = position + 1
                let ahead = node.detector.access(chunk, roundTrip(at: node))
                want(ahead, at: node)
                continue
            }
            guard node.misses.insert(chunk).inserted else { return }
            counts.misses += 1
            perform(.miss(ChunkKey(Self.blob, chunk)), at: node)
            want(node.detector.access(chunk, roundTrip(at: node)), at: node)
            let neighbors = node.around.miss(chunk, node.scheduler.roundTrip(aroundMissIn: Self.blob)) {
                node.resident[$0] ? .resident : node.scheduler.isPending(ChunkKey(Self.blob, $0)) ? .pending : .absent
            }
            return want(neighbors, at: node)
        }
    }

    private func roundTrip(at node: DistributionNode) -> RoundTrip {
        node.scheduler.roundTrip(for: Self.blob)
    }

    private mutating func want(_ chunks: some Sequence<Int>, at node: DistributionNode) {
        let keys = chunks.map { ChunkKey(Self.blob, $0) }
            .filter { !node.resident[$0.chunk] && !node.scheduler.isPending($0) }
        if !keys.isEmpty { perform(.want(keys, .readAhead, repair: false), at: node) }
    }

    /// Keeps as many chunks wanted as a `BulkJob` does, and tops them up when half have arrived.
    private mutating func prefetch(at node: DistributionNode) {
        let window: Int = node.scheduler.estimate(for: Self.blob).bulkChunks
        let pending: Int = node.scheduler.pendingBackground
        guard pending <= window / 2, node.nextWanted < node.resident.count else { return }
        let chunks: Range<Int> = (node.nextWanted..<node.resident.count).prefix(window - pending)
        node.nextWanted = chunks.upperBound
        let keys: [ChunkKey] = chunks.filter { !node.resident[$0] }.map { ChunkKey(Self.blob, $0) }
        perform(.want(keys, .background, repair: false), at: node)
        prefetch(at: node)
    }

    /// Notes the answer to a miss. `isGood` is false when the answer is an error.
    mutating func answerMiss(_ chunk: Int, isGood: Bool, at node: DistributionNode) {
        guard node.misses.remove(chunk) != nil else {
            counts.answeredTwice += 1
            return
        }
        counts.answers += 1
        if !isGood { counts.errors += 1 }
    }
}
