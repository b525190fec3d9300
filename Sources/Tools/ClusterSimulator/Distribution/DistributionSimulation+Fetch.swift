import ChunkCore
import FetchScheduling
import Gossip
import HTTPTransfer

/// The asking side. It carries out the scheduler's directives, as the agent's shell does.
extension DistributionSimulation {
    /// How long a peer may take from one chunk to the next before it counts as stalled.
    private static let timeout = Duration.seconds(5)

    mutating func perform(_ event: FetchScheduler.Event, at node: DistributionNode) {
        act(node.scheduler.handle(event, now: simulation.now), node)
        while !node.toLocate.isEmpty {
            let keys = node.toLocate
            node.toLocate = []
            introduce(node)
            let chunks = keys.map { ($0.chunk, node.scheduler.rank(of: $0) ?? .background) }
            let plans = node.selector.plan(chunks, of: wireID, layout: layout, index: node.index, now: simulation.now)
            let located = zip(keys, plans).map { $1.located($0) }
            act(node.scheduler.handle(.located(located), now: simulation.now), node)
        }
        // Virtual time is in whole nanoseconds. One is added so that the node does not wake before its deadline.
        simulation.wake(node.number, at: node.scheduler.nextDeadline.map { $0 + .nanoseconds(1) })
    }

    private mutating func act(_ directives: [FetchScheduler.Directive], _ node: DistributionNode) {
        for directive in directives {
            switch directive {
            case .locate(let key): node.toLocate.append(key)
            case .fetch(let plan): fetch(plan, at: node)
            case .cancel(let id): cancel(id, at: node)
            case .fail(let key, _, _): answerMiss(key.chunk, isGood: false, at: node)
            case .finished(let key, _, let resident, _):
                if resident { noteResident(key.chunk, at: node) } else { giveUpWaiting(key.chunk, at: node) }
            case .quarantined(_, let source):
                if let peer = source.peer {
                    node.selector.quarantine(peer, reason: "wrong_bytes", now: simulation.now)
                    if let number = numbers[peer], nodes[number].lie == nil { counts.innocents += 1 }
                }
            case .complain(let peer, let key):
                if let number = numbers[peer] {
                    send(.complaint(chunk: key.chunk), from: node.number, to: number)
                }
            case .hasten, .outrun, .released, .evict, .copy: break
            }
        }
    }

    private mutating func fetch(_ plan: RangePlan, at node: DistributionNode) {
        let peer = plan.source.peer
        var range = DistributionNode.Incoming(
            plan: plan, source: peer.flatMap { numbers[$0] } ?? options.nodes, asked: simulation.now,
            next: plan.chunks.lowerBound)
        guard let peer else {
            counts.registryRequests += 1
            node.incoming[plan.id] = range
            return ask(range, at: node)
        }
        counts.peerRequests += 1
        range.timeout = node.selector.noteStarted(
            peer, bytes: plan.stored.count, wait: plan.wait, now: simulation.now)
        let lane = ConnectionBudget.Lane(origin: peer.text, priority: plan.rank <= .relayed ? .onDemand : .prefetch)
        range.lane = lane
        node.incoming[plan.id] = range
        // The budget has room for a hundred times as many requests as the scheduler has under way, so this cannot fail.
        _ = node.requests.enqueue(plan.id, lane)
        askNext(in: lane, at: node)
    }

    /// Sends the requests for which there is a connection.
    private mutating func askNext(in lane: ConnectionBudget.Lane, at node: DistributionNode) {
        while let id = node.requests.start(lane) { if let range = node.incoming[id] { ask(range, at: node) } }
    }

    private mutating func ask(_ range: DistributionNode.Incoming, at node: DistributionNode) {
        let plan = range.plan
        send(
            .ask(.init(id: plan.id, chunks: plan.chunks, rank: plan.rank, fetch: range.isToFetch, wait: plan.wait)),
            from: node.number, to: range.source)
        if let timeout = range.timeout { watch(plan.id, 0, timeout, at: node) }
    }

    /// Removes a range that is over. Its connection is free for the next one.
    @discardableResult
    private mutating func remove(_ id: UInt64, at node: DistributionNode) -> DistributionNode.Incoming? {
        guard let range = node.incoming.removeValue(forKey: id) else { return nil }
        noteTime(range)
        if let lane = range.lane {
            if !node.requests.remove(id, lane) { node.requests.finish(lane) }
            askNext(in: lane, at: node)
        }
        return range
    }

    /// Checks after `timeout` whether the range has made progress.
    private mutating func watch(_ id: UInt64, _ progress: Int, _ timeout: Duration, at node: DistributionNode) {
        schedule(.stall(node: node.number, range: id, progress: progress), at: simulation.now + timeout)
    }

    mutating func noteStall(_ node: DistributionNode, _ id: UInt64, _ progress: Int) {
        endRequest(id, .failed, content: nil, at: node)
        guard node.isUp, let range = node.incoming[id], range.progress == progress else { return }
        send(.cancel(id: id), from: node.number, to: range.source)
        counts.stalls += 1
        end(id, .stalled, at: node)
    }

    private mutating func cancel(_ id: UInt64, at node: DistributionNode) {
        guard let range = node.incoming[id] else { return }
        send(.cancel(id: id), from: node.number, to: range.source)
        remove(id, at: node)
        // The scheduler learns of the end after it has asked for the cancellation, as from a shell that posts to
        // itself.
        if let peer = range.plan.source.peer {
            let silence = range.firstByte == nil ? simulation.now - range.asked : .zero
            note(range, peer, .cancelled(silence: silence), at: node)
        }
        let delivered = range.next - range.plan.chunks.lowerBound
        act(
            node.scheduler.handle(
                .rangeEnded(id: id, delivered: delivered, failure: .transient(retryAfter: nil)), now: simulation.now),
            node)
    }

    // MARK: - Answers

    mutating func receive(_ id: UInt64, _ chunk: Int, _ content: UInt64, from: Int, at node: DistributionNode) {
        if from == options.nodes {
            sendFromRegistry(to: node.number, id)
        } else {
            sendMore(from: from, to: node, id)
        }
        endRequest(id, .answered, content: content, at: node)
        guard var range = node.incoming[id], range.source == from, chunk == range.next else { return }
        let size = layout.index[chunk].size
        range.firstByte = range.firstByte ?? (simulation.now - range.asked)
        range.bytes += size
        range.next += 1
        range.progress += 1
        node.incoming[id] = range
        count(size, from: from, at: node)
        reportProgress(at: node)
        if from != options.nodes { watch(id, range.progress, Self.timeout, at: node) }
        // This is the gate's check: only the image's own bytes are accepted.
        let isGood = content == Self.content(of: chunk) || options.fault == .unverified
        let wasResident = node.resident[chunk]
        if !isGood { counts.refusedChunks += 1 }
        if wasResident { counts.doubleBytes += size }
        if isGood { node.disk[chunk] = content }
        perform(
            .filled(
                ChunkKey(Self.blob, chunk), isGood ? .resident : .mismatch, errno: 0, from: range.plan.source),
            at: node)
        read(node)
        if let now = node.incoming[id], now.next == now.plan.chunks.upperBound { end(id, served(now), at: node) }
    }

    /// Chunks arrive whole here, so the first byte is dated back by a chunk's time on the wire.
    private mutating func reportProgress(at node: DistributionNode) {
        guard simulation.now >= node.nextSample else { return }
        node.nextSample = simulation.now + .milliseconds(2)
        let registryRate: Double = min(options.nodeRate, options.registryRate, options.connectionRate ?? .infinity)
        let samples: [RangeSample] = node.incoming.values.compactMap { range in
            guard let time: Duration = range.firstByte else { return nil }
            let rate: Double = range.source == options.nodes ? registryRate : options.nodeRate
            let transfer: Duration = .seconds(Double(layout.index[range.plan.chunks.lowerBound].size) / rate)
            return RangeSample(id: range.plan.id, firstByte: range.asked + time - transfer, bytes: range.bytes)
        }
        perform(.progress(samples.sorted { $0.id < $1.id }), at: node)
    }

    mutating func count(_ size: Int, from: Int, at node: DistributionNode) {
        if from == options.nodes {
            counts.registryBytes += size
        } else {
            counts.peerBytes += size
            if from % max(1, options.zones) != node.number % max(1, options.zones) { counts.crossZoneBytes += size }
        }
    }

    private func served(_ range: DistributionNode.Incoming) -> PeerSelector.Outcome {
        .served(
            bytes: range.bytes, firstByte: range.firstByte ?? .zero, elapsed: simulation.now - range.asked)
    }

    mutating func noteEnd(_ id: UInt64, _ end: DistributionMessage.End, at node: DistributionNode) {
        let outcome: PeerSearch.Outcome =
            if case .busy(let time, _) = end { .busy(retryAfter: time) } else { .answered }
        endRequest(id, outcome, content: nil, at: node)
        guard let range = node.incoming[id] else { return }
        switch end {
        case .over: self.end(id, range.bytes > 0 ? served(range) : .absent, at: node)
        case .absent(let window):
            counts.absent += 1
            if let peer = range.plan.source.peer, let window {
                node.index.learn(peer, wireID, window, now: simulation.now)
            }
            self.end(id, .notFound(chunk: range.plan.chunks.lowerBound, residency: window), at: node)
        case .busy(let retryAfter, let suppliers):
            counts.busy += 1
            self.end(id, .busy(retryAfter: retryAfter, suppliers: suppliers), at: node)
        }
    }

    /// Ends a range. The selector learns the outcome first, then the scheduler learns that the range is over.
    private mutating func end(_ id: UInt64, _ outcome: PeerSelector.Outcome, at node: DistributionNode) {
        guard let range = remove(id, at: node) else { return }
        var failure: FetchFailure?
        if let peer = range.plan.source.peer {
            note(range, peer, outcome, at: node)
        } else if case .busy(let retryAfter, _) = outcome {
            failure = .transient(retryAfter: retryAfter)
            perform(.throttled(range: id), at: node)
        }
        perform(
            .rangeEnded(id: id, delivered: range.next - range.plan.chunks.lowerBound, failure: failure), at: node)
    }

    /// Notes that a peer accepted no connection.
    mutating func noteRefused(_ id: UInt64, at node: DistributionNode) {
        endRequest(id, .failed, content: nil, at: node)
        end(id, .peerOverloaded, at: node)
    }

    private mutating func noteTime(_ range: DistributionNode.Incoming) {
        let time = (simulation.now - range.asked).inSeconds
        if range.source == options.nodes {
            counts.longestAtRegistry = max(counts.longestAtRegistry, time)
        } else if let lie = nodes[range.source].lie {
            counts.lost[lie, default: 0] += time
        }
    }

    private mutating func note(
        _ range: DistributionNode.Incoming, _ peer: NodeName, _ outcome: PeerSelector.Outcome, at node: DistributionNode
    ) {
        node.selector.noteEnded(
            peer, bytes: range.plan.stored.count, of: wireID,
            segment: layout.segment(of: range.plan.chunks.lowerBound), fetch: range.isToFetch, outcome,
            now: simulation.now)
        if node.selector.nextProbe != nil { beginProbes(at: node) }
    }

    mutating func noteResident(_ chunk: Int, at node: DistributionNode) {
        guard !node.resident[chunk] else { return }
        node.resident[chunk] = true
        node.residentCount += 1
        if node.disk[chunk] != Self.content(of: chunk) { node.wrongChunks += 1 }
        answerIfMissed(chunk, at: node)
        for upload in node.waiting.removeValue(forKey: chunk) ?? [] { pump(upload, at: node) }
        // This is the rule of `Swarm.isNews`.
        let step = max(1, node.resident.count / 8)
        if node.residentCount - node.announced >= step || node.residentCount == node.resident.count {
            announce(node, node.record)
        }
    }

    private mutating func answerIfMissed(_ chunk: Int, at node: DistributionNode) {
        guard node.misses.contains(chunk) else { return }
        switch chunk == 0 ? options.fault : nil {
        case .forgottenMiss: break
        case .failedRead: answerMiss(chunk, isGood: false, at: node)
        case .secondAnswer:
            answerMiss(chunk, isGood: true, at: node)
            answerMiss(chunk, isGood: true, at: node)
        case .unverified, nil: answerMiss(chunk, isGood: true, at: node)
        }
    }
}
