import ChunkCore
import Gossip

/// Chooses the peers to ask for a chunk, and their order, and learns from the results.
///
/// The order (docs/internals/formats/peer-protocol.md) begins with the peers that have the chunk: the quickest first, and the
/// same zone before others. Then comes the next node above this one in the order of the rendezvous, which fetches the
/// chunk for the nodes below it. The registry is asked when no node is above. A node waits only for nodes of a higher
/// score, so nodes never wait in a circle. `plan` lists these peers for chunks, and a `PeerSearch` walks through them
/// for metadata and whole layers.
///
/// A value without clock or I/O; one user at a time. Answers of peers are only advice: a lie costs time.
package struct PeerSelector: Sendable {
    /// `make simulate` shows how a change affects large clusters.
    package struct Limits: Sendable, Equatable {
        // MARK: Memory

        /// Peers whose behaviour is remembered: 4096 × about 300 bytes = 1.2 MB.
        package var peers = 4096
        /// Segments whose answers are remembered: 512 × up to 1 KiB.
        package var segments = 512

        // MARK: Choice

        /// Peers in one plan that have the chunk, and as many nodes above this one.
        package var candidates = 3
        /// Nodes that ask the same node above them for a segment. That node sends the segment so many times, and the
        /// tree of 1,000 nodes is five levels deep.
        package var fanOut = 4
        /// A peer of another zone is asked first only if it is this many times quicker. Such traffic costs money.
        package var zoneFactor = 4.0
        /// A peer at least this likely to hold the chunk is asked before our parent in the fetch tree.
        package var certain = 0.95
        /// A peer at least this likely to hold the chunk is asked if no parent is free.
        package var likely = 0.5
        /// Number of peers that lied, stalled or kept failing from which on only peers that have given something are
        /// believed. Otherwise all nodes would ask a liar that claims to have everything, before their parents.
        package var wary = 3
        /// Throughput of a peer that was never asked, in bytes per second.
        package var guessedThroughput = 50e6
        /// A peer that sends fewer bytes per second is left alone for a while.
        package var minThroughput = 250e3

        // MARK: Peers in trouble

        /// First back-off after a failure. It doubles with each further one, up to `maxBackOff`.
        package var firstBackOff = Duration.milliseconds(250)
        /// First back-off after a peer stalled, was slower than `minThroughput`, or refused this node for cause (403).
        package var stallBackOff = Duration.seconds(10)
        /// Longest back-off, and first quarantine after wrong bytes. A quarantine doubles each time, up to
        /// `maxQuarantine`.
        package var maxBackOff = Duration.seconds(600)
        package var maxQuarantine = Duration.seconds(86_400)

        /// The time for which a peer that has left, died or restarted is expected back with its chunks.
        package var restartTime: Duration = .seconds(120)

        // MARK: Busy peers

        /// Bounds of the time after which a busy peer is asked again. Its own wish comes in whole seconds, and 0 stands
        /// for the minimum, which is about the time of one chunk on a busy link.
        package var minBusy = Duration.milliseconds(50)
        package var maxBusy = Duration.seconds(2)
        /// A parent that is busy for longer is passed over for the segment, and the next node takes its place. It is
        /// not passed over sooner, since a node in an honest node's place asks the registry once more.
        package var busyPatience = Duration.seconds(2)
        /// The time for which a parent or a peer that disowned a blob is passed over, and for which a node that a busy
        /// peer named is believed to have the segment.
        package var passedFor = Duration.seconds(30)

        // MARK: Slow peers

        /// The time that one request waits for a parent which has to fetch the first chunk. A living node answers
        /// within it, if only to say that it is still busy (503). So a silent node is soon known.
        package var wait = Duration.milliseconds(750)
        /// Time for the first byte, after `wait` if there is one.
        package var patience = Duration.milliseconds(1500)
        /// A second source is asked after the p95 of the first one, but not before `minHedge` and not after `maxHedge`.
        /// `minHedge` is also the guess for peers that were never asked.
        package var minHedge = Duration.milliseconds(50)
        package var maxHedge = Duration.seconds(2)
        /// Replaces `minHedge` for a parent that has to fetch the chunk.
        package var minFetchHedge = Duration.seconds(1)
        /// Replaces `minHedge` when the second source is the registry. A node whose CPUs are busy often needs 100 ms.
        package var minRegistryHedge: Duration = .milliseconds(250)
        /// A peer that reports a shortage of CPU time may be this many times slower in everything. Giving up on it would
        /// only add handshakes to its work, and send all of its readers to the registry.
        package var starvedSlowdown: Int = 4
        /// The time for which such a report counts. Each response renews it, so a peer that hangs soon has the usual limits.
        package var starvedFor: Duration = .seconds(5)

        package init() {}
    }

    /// How a request to a peer ended.
    package enum Outcome: Equatable, Sendable {
        /// All bytes or a part of them came. Both times are since the request.
        case served(bytes: Int, firstByte: Duration, elapsed: Duration)
        /// The peer does not have the chunk (404), or it was to fetch the chunk and did not in the time it was given.
        case absent
        /// The peer answered 404 as for a blob that it does not know.
        case disowned
        /// The peer is busy (503). It wishes to be asked after `retryAfter`, and has just given the segment to
        /// `suppliers`.
        case busy(retryAfter: Duration, suppliers: [NodeName])
        /// The peer is alive but accepted no connection, because too many others connect to it.
        case peerOverloaded
        /// The peer refuses to serve this node (403).
        case refused
        /// The peer could not be reached, or the connection broke.
        case failed
        /// The peer let this node wait and sent nothing, or too little.
        case stalled
        /// This node ended the request. `silence` is the time since the request if nothing had come, and zero
        /// otherwise.
        case cancelled(silence: Duration)
        /// This node ended the request when the peer's bytes were so far behind `Limits.minThroughput`.
        case trickled(lag: Duration)

        /// The outcome of a 404. A peer that uses the blob sends its residency, which lacks the chunk.
        package static func notFound(chunk: Int, residency: ResidencyWindow?) -> Outcome {
            residency?[chunk] == false ? .absent : .disowned
        }
    }

    package let own: NodeName
    package let limits: Limits
    let ownHash: UInt64
    var peers: [NodeName: PeerRecord] = [:]
    /// Grows whenever a peer gets into trouble or out of it, since paths that were found before may have changed.
    var troubles: UInt64 = 0
    /// Peers that may not be asked, or lately might not. They are few, and the check of any other peer costs nothing.
    var troubled: Set<NodeName> = []
    var notes: [SegmentNotes.Key: SegmentNotes] = [:]
    var probes: [NodeName: Probing] = [:]
    var outlook: PeerOutlook = PeerOutlook()
    /// Time to the first chunk when a node above has to fetch it. It is much the same for all such nodes.
    var climb: Estimate
    private var random: SplitMix64

    package init(own: NodeName, limits: Limits = Limits()) {
        self.own = own
        self.limits = limits
        ownHash = Rendezvous.hash(of: own)
        climb = Estimate(limits.minFetchHedge / .seconds(2))
        random = SplitMix64(seed: ownHash)
    }

    // MARK: - Learning

    /// Notes a request for `bytes`, which the peer may first fetch for up to `wait`. Returns the time that the first
    /// byte may take.
    @discardableResult
    package mutating func noteStarted(
        _ peer: NodeName, bytes: Int, wait: Duration = .zero, now: Duration
    ) -> Duration {
        change(peer, now) { record in
            record.inFlight += bytes
            record.requests += 1
        }
        return wait + limits.patience
    }

    /// Notes the end of a request for `bytes` of this segment. `fetch`: the peer had to fetch them first.
    package mutating func noteEnded(
        _ peer: NodeName, bytes: Int, of blob: WireID, segment: UInt64, fetch: Bool, _ outcome: Outcome, now: Duration
    ) {
        let limits = limits
        let slowdown: Int = slowdown(of: peer, now: now)
        change(peer, now) { $0.inFlight = max(0, $0.inFlight - bytes) }
        switch outcome {
        case .served(let came, let firstByte, let elapsed):
            if fetch { climb.add(firstByte / .seconds(1)) }
            note(blob, segment, now) { $0.noteServed(peer) }
            if outlook.noteServed(blob, by: peer) { troubles += 1 }
            // A parent sends chunks as they reach it, so its pace is that of the registry.
            let isSlow = !fetch && PeerRecord.isSlow(came, (elapsed - firstByte) / slowdown, limits)
            change(peer, now) { record in
                if !isSlow { (record.failures, record.backOffUntil) = (0, .zero) }
                record.isRefusing = false
                if Double(came) >= limits.minThroughput * (elapsed / .seconds(1)) { record.tricklesUntil = .zero }
                record.lastServed = now
                record.bytesServed += UInt64(max(0, came))
                if !fetch {
                    record.firstByte.add(firstByte / .seconds(1))
                    record.noteThroughput(came, (elapsed - firstByte) / .seconds(1))
                }
            }
            if isUsable(peer, now: now), troubled.remove(peer) != nil { troubles += 1 }
            // Its readers would have had the bytes from another source long before.
            if isSlow { backOff(peer, from: limits.stallBackOff, now) }
        case .absent, .disowned:
            // A supplier that does not know the blob has a wrong record, so it is useless for all segments, also as a
            // parent. A node that was only asked to fetch may still be loading the chunk index.
            if outcome == .disowned, !fetch {
                outlook.noteDisowned(blob, by: peer, until: now + limits.passedFor)
                troubles += 1
            }
            // The information that named this peer was wrong or early. It is not asked in the same role for this segment
            // until something may have changed.
            outlook.noteAbsent(peer, blob, segment: segment, until: now + limits.passedFor)
            note(blob, segment, now) { notes in
                if fetch {
                    notes.notePassed(peer, until: now + limits.passedFor, wasAbsent: true)
                } else {
                    notes.noteAbsent(peer, until: now + limits.maxBusy / 4)
                }
            }
        case .busy(let retryAfter, let suppliers):
            let wish = min(max(retryAfter, limits.minBusy), limits.maxBusy)
            noteBusy(peer, blob, segment, fetch: fetch, wish: wish, now)
            let others = suppliers.prefix(SegmentNotes.maxEntries).filter { $0 != own }
            note(blob, segment, now) { notes in
                for supplier in others.reversed() { notes.noteHint(supplier, until: now + limits.passedFor) }
            }
        case .peerOverloaded:
            // The peer keeps its place in the tree. The node with the next score would ask the registry for bytes that
            // this peer will soon give.
            let wish = limits.minBusy * Double.random(in: 0.5..<1.5, using: &random)
            noteBusy(peer, blob, segment, fetch: fetch, wish: wish, now)
        case .refused:
            change(peer, now) { $0.isRefusing = true }
            backOff(peer, from: limits.stallBackOff, now)
        case .failed: backOff(peer, from: limits.firstBackOff, now)
        case .stalled where isNewlyStarved(peer, now):
            // The request had the usual time limits, and gets another try with the longer ones.
            noteBusy(peer, blob, segment, fetch: fetch, wish: limits.minBusy, now)
        case .stalled where peers[peer]?.lastServed.map({ now - $0 < limits.patience * slowdown }) == true:
            // The peer completed another request while this one waited, so it is overloaded and not hung. Only this
            // segment goes elsewhere.
            note(blob, segment, now) { notes in
                notes.notePassed(peer, until: now + limits.passedFor)
                notes.noteAbsent(peer, until: now + limits.stallBackOff)
            }
        case .stalled: noteStalled(peer, blob, segment, now)
        case .trickled(let lag) where slowdown > 1 && lag < limits.minFetchHedge * slowdown: break
        case .trickled(let lag):
            // The span is longer than the wait was. Otherwise two such peers would take turns at holding a reader up.
            let span = max(limits.stallBackOff, min(lag, limits.stallBackOff) * 4)
            change(peer, now) { record in
                guard record.lastServed.map({ now - $0 >= lag }) ?? true else { return }
                record.tricklesUntil = max(record.tricklesUntil, now + span)
            }
        case .cancelled(let silence):
            // A silent peer counts as stalled. Otherwise a quick second source would hide for ever that the first gives
            // nothing. A peer that gave something else meanwhile is only slow.
            let lastServed = peers[peer]?.lastServed
            if silence >= limits.minFetchHedge * slowdown, lastServed.map({ now - $0 >= silence }) ?? true {
                noteStalled(peer, blob, segment, now)
            } else if !fetch {
                change(peer, now) { record in
                    let known = record.firstByte.mean
                    record.firstByte.add(max(silence / .seconds(1), known))
                }
            }
        }
    }

    /// Notes a busy peer. A node above that is busy for too long is passed over.
    private mutating func noteBusy(
        _ peer: NodeName, _ blob: WireID, _ segment: UInt64, fetch: Bool, wish: Duration, _ now: Duration
    ) {
        let limits = limits
        let timeout: Duration = limits.busyPatience * slowdown(of: peer, now: now)
        note(blob, segment, now) { notes in
            let span = notes.noteBusy(peer, wish: wish, longest: limits.maxBusy, now: now)
            if fetch, span >= timeout {
                notes.notePassed(peer, until: now + limits.passedFor)
            }
        }
    }

    private mutating func noteStalled(_ peer: NodeName, _ blob: WireID, _ segment: UInt64, _ now: Duration) {
        let until = now + limits.passedFor
        note(blob, segment, now) { $0.notePassed(peer, until: until) }
        noteSilent(peer, now: now)
    }

    /// Notes that a request of any kind got no response in time.
    package mutating func noteSilent(_ peer: NodeName, now: Duration) {
        backOff(peer, from: limits.stallBackOff, now)
        noteTimeout(of: peer, now: now)
    }

    /// Notes that a response of the peer has reported a shortage of CPU time.
    package mutating func noteStarved(_ peer: NodeName, now: Duration) {
        change(peer, now) { [end = now + limits.starvedFor] record in
            let since: Duration? = record.starved.flatMap { $0.contains(now) ? $0.lowerBound : nil }
            record.starved = (since ?? now)..<end
        }
    }

    /// The factor for all time limits of requests to the peer.
    package func slowdown(of peer: NodeName, now: Duration) -> Int {
        peers[peer]?.starved.map { now < $0.upperBound } == true ? limits.starvedSlowdown : 1
    }

    /// Whether a request that times out now was sent before the peer reported its shortage. Connecting and the first
    /// byte each take `patience` at most.
    private func isNewlyStarved(_ peer: NodeName, _ now: Duration) -> Bool {
        peers[peer]?.starved.map { now < min($0.upperBound, $0.lowerBound + limits.wait + limits.patience * 2) } == true
    }

    /// Notes that a peer has introduced itself (`Introductions`). It gets back the segments of the blob that it could not
    /// fetch while it was mounting, or both it and the node in its place would download them.
    package mutating func noteReady(_ peer: NodeName, for blob: WireID) {
        for key in notes.keys.filter({ $0.blob == blob }) { notes[key]?.noteReady(peer) }
    }

    /// Notes the time that a small request took (a probe, or a question about residency).
    package mutating func noteRoundTrip(_ peer: NodeName, _ time: Duration, now: Duration) {
        change(peer, now) { $0.firstByte.add(time / .seconds(1)) }
    }

    /// Stops all requests to a peer, for any blob, because it sent wrong bytes or did something that only a broken or
    /// hostile peer does. `reason` is a short label. Repeating the call during the quarantine does not extend it.
    package mutating func quarantine(_ peer: NodeName, reason: String, now: Duration) {
        let limits = limits
        change(peer, now) { record in
            if let current = record.quarantine, now < current.until { return }
            var span = limits.maxBackOff
            for _ in 0..<min(record.offences, 16) where span < limits.maxQuarantine { span *= 2 }
            record.offences += 1
            record.quarantine = (reason, now + min(span, limits.maxQuarantine))
        }
        troubled.insert(peer)
        troubles += 1
    }

    /// Notes that the peer is gone. Its troubles say nothing about others, unless it lied.
    package mutating func noteGone(_ peer: NodeName) {
        probes[peer] = nil
        guard peers[peer]?.quarantine == nil, troubled.remove(peer) != nil else { return }
        troubles += 1
    }

    /// Notes what a peer had before it left, died or restarted.
    package mutating func noteDeparted(
        _ peer: NodeName, with records: [(blob: WireID, record: ContentRecord)], now: Duration
    ) {
        outlook.noteDeparted(peer, with: records, now: now, until: now + limits.restartTime)
        troubles += 1
    }

    /// Whether the peer may be asked now.
    package func isUsable(_ peer: NodeName, now: Duration) -> Bool {
        !troubled.contains(peer) || (peers[peer]?.isUsable(now) ?? true)
    }

    func isQuarantined(_ peer: NodeName, now: Duration) -> Bool { peers[peer]?.isQuarantined(now) ?? false }

    private mutating func backOff(_ peer: NodeName, from first: Duration, _ now: Duration) {
        let longest = limits.maxBackOff
        change(peer, now) { record in
            record.failed += 1
            // Requests that fail during a back-off were in flight together, or were a last resort: it is one incident.
            if now >= record.backOffUntil {
                record.backOffSpan = min(max(first, record.failures == 0 ? .zero : record.backOffSpan * 2), longest)
                record.failures += 1
                record.backOffUntil = now + record.backOffSpan
            } else if first > record.backOffSpan {
                record.backOffSpan = min(first, longest)
                record.backOffUntil = now + record.backOffSpan
            }
        }
        troubled.insert(peer)
        troubles += 1
    }

    mutating func change(_ peer: NodeName, _ now: Duration, _ body: (inout PeerRecord) -> Void) {
        if peers[peer] == nil { makeRoom(now) }
        var record = peers[peer] ?? PeerRecord(limits)
        record.lastUse = now
        body(&record)
        peers[peer] = record
    }

    /// Removes the record that was unused for longest. Peers in quarantine are removed last.
    private mutating func makeRoom(_ now: Duration) {
        guard peers.count >= limits.peers else { return }
        let oldest = peers.min { a, b in
            let (first, second) = (a.value.quarantine != nil, b.value.quarantine != nil)
            return first == second ? (a.value.lastUse, a.key) < (b.value.lastUse, b.key) : second
        }
        if let oldest {
            peers[oldest.key] = nil
            troubled.remove(oldest.key)
        }
    }

    mutating func note(
        _ blob: WireID, _ segment: UInt64, _ now: Duration, _ body: (inout SegmentNotes) -> Void
    ) {
        let key = SegmentNotes.Key(blob: blob, segment: segment)
        if notes[key] == nil, notes.count >= limits.segments {
            notes = notes.filter { $0.value.end > now }
            // All notes are still valid. They are only advice, so all of them are dropped.
            if notes.count >= limits.segments { notes = [:] }
        }
        body(&notes[key, default: SegmentNotes()])
    }
}
