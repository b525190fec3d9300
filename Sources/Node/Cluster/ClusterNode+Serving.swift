import AgentTelemetry
import Catalogue
import ChunkModel
import ChunkResolution
import ControlAPI
import Fetching
import Logging
import PeerNetwork
import Synchronization
import Telemetry

/// Answers peers that ask for chunks.
extension ClusterNode: ChunkSupplier, ComplaintHandler {
    package func chunks(_ request: ChunkRequest, for peer: NodeName) async -> ChunkAnswer {
        let deadline = now + min(request.wait, PeerProtocol.maxWait)
        var hasAsked = false
        var isFollowed = false
        while true {
            let time = now
            let look = state.withLock {
                $0.look(request, peer, hasAsked: hasAsked, mayWait: time < deadline, now: time)
            }
            switch look {
            case .answer(let answer): return answer
            case .serve(let ticket, let bytes, let residency):
                return .found([bytes], residency: residency) { [weak self] in self?.endUpload(ticket, isSent: $0) }
            case .get(let key, let chunks):
                (hasAsked, isFollowed) = (true, true)
                parts.pipeline.post(.relay(key, chunks, request.trace))
            case .wait(let key):
                if let trace = request.trace, !isFollowed { parts.pipeline.post(.follow(key, request.at, trace)) }
                isFollowed = true
                let hasWaited = await wait(for: .chunk(key, request.at), until: deadline) { state in
                    state.swarms[key]?.isResident(request.at) == false
                }
                if !hasWaited { return .busy(retryAfter: Self.crowded, holders: []) }
                if Task.isCancelled { return .absent(nil) }
            }
        }
    }

    package func residency(
        blob: WireID, proof: WireID, for peer: NodeName
    ) async -> (residency: PeerResidency, chunkCount: Int)? {
        state.withLock { state in
            guard let key = state.byID[blob], let swarm = state.swarms[key],
                swarm.name(of: 0, in: blob, asker: peer, holder: own) == proof,
                let residency = PeerResidency(first: 0, bits: swarm.residency)
            else { return nil }
            return (residency, swarm.count)
        }
    }

    /// Notes the end of an answer to a peer.
    func noteServed(_ served: PeerServed) {
        parts.clusterMetrics.served[served.kind.rawValue, served.outcome.rawValue].increment()
        record(served)
        guard served.kind == .chunks, [.sent, .lost, .unreadable].contains(served.outcome) else { return }
        parts.clusterMetrics.servedBytes.increment(by: served.bytes)
        state.withLock { $0.given[served.peer, default: 0] += served.bytes }
    }

    /// Adds an answer as a span to the trace of its request.
    private func record(_ served: PeerServed) {
        if served.isTraceIgnored { parts.clusterMetrics.ignoredTraces.increment() }
        guard let request = served.request, let own = request.trace, let parent = served.parent else { return }
        let end = SpanRecorder.now
        let (key, manifest) = state.withLock { state -> (BlobKey?, Digest?) in
            let key = state.byID[request.blob]
            return (key, state.images.filter { $0.value.blobs.contains(request.blob) }.keys.min())
        }
        let span = Span(
            id: own.span, parent: parent,
            step: .serve(
                Span.Subject(blob: key?.blob, manifest: manifest, chunk: request.at), peer: served.peer,
                rank: request.rank.rawValue, count: request.count),
            begin: end - served.elapsed, end: end, bytes: served.bytes, result: served.outcome.rawValue,
            isError: [.lost, .unreadable].contains(served.outcome))
        parts.metrics.spansDropped.increment(
            by: parts.spans.add([SpanTracker.Ended(trace: own.trace, spans: [span])]))
    }

    private func endUpload(_ ticket: UInt64, isSent: Bool) {
        let time = now
        state.withLock { state in
            if isSent { state.desk.noteSent(ticket, now: time) }
            state.desk.finish(ticket)
        }
    }

    // MARK: - Complaints

    /// Handles the complaint of a peer that we sent wrong bytes. The chunk is hashed on disk, and fetched again if it
    /// is damaged.
    package func complaint(_ complaint: PeerComplaint, from peer: NodeName) async {
        parts.clusterMetrics.complaints.increment()
        let key = state.withLock { state -> BlobKey? in
            guard let key = state.byID[complaint.blob], let swarm = state.swarms[key],
                swarm.name(of: complaint.at, in: complaint.blob, asker: peer, holder: own) == complaint.chunk,
                swarm.isResident(complaint.at)
            else { return nil }
            return key
        }
        guard let key, let handle = await parts.pipeline.handle(of: key),
            let checked = try? await parts.gate.verify(handle, first: complaint.at, count: 1)
        else { return }
        let isDamaged = checked.bad.contains(complaint.at)
        parts.metrics.events.note(
            .complaint, "\(peer)",
            "chunk \(complaint.at) of \(key.blob) is " + (isDamaged ? "damaged on this disk" : "intact on this node"))
        parts.logger.warning(
            isDamaged
                ? "a peer's report is confirmed: a chunk on disk is damaged"
                : "a peer reported a chunk that is intact on this node",
            metadata: ["peer": "\(peer)", "blob": "\(key.blob)", "chunk": "\(complaint.at)"])
        guard isDamaged else { return }
        state.withLock { $0.swarms[key]?.clear(complaint.at) }
        if await parts.pipeline.repair(key, [complaint.at]).contains(complaint.at) { noteResident(key, complaint.at) }
    }
}
