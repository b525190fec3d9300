import AgentTelemetry
import Catalogue
import ChunkCore
import ControlAPI
import FetchScheduling
import Fetching
import Gossip
import PeerNetwork
import Synchronization
import Telemetry

/// Answers peers: serves chunks, passes requests for parts to `PartTable`, and checks complaints. Thread-safe.
final class PeerResponder: ChunkSupplier, ComplaintHandler, ReportSupplier {
    /// Bytes given to each peer since the start.
    let given: Mutex<[NodeName: PeerBytes]> = Mutex([:])
    private let view: ClusterView
    private let blobs: SharedBlobs
    private let waiting: WaitingRoom
    private let images: ImageSharing
    private let partTable: PartTable
    private let complaints: ChunkComplaints
    private let dependencies: ClusterNode.Dependencies
    private let reporter: Mutex<WeakReporter> = Mutex(WeakReporter())

    /// Weak, because the reporter refers to the node.
    private struct WeakReporter { weak var value: NodeReporter? }

    init(
        _ view: ClusterView, blobs: SharedBlobs, waiting: WaitingRoom, images: ImageSharing,
        partTable: PartTable, complaints: ChunkComplaints, dependencies: ClusterNode.Dependencies
    ) {
        (self.view, self.blobs, self.waiting, self.dependencies) = (view, blobs, waiting, dependencies)
        self.images = images
        self.partTable = partTable
        self.complaints = complaints
    }

    func chunks(_ request: ChunkRequest, for peer: NodeName) async -> ChunkAnswer {
        let deadline = view.now + min(request.wait, PeerProtocol.maxWait)
        var hasAsked = false
        var isFollowed = false
        while true {
            let time = view.now
            let look = blobs.table.withLock {
                $0.look(request, peer, hasAsked: hasAsked, mayWait: time < deadline, now: time)
            }
            switch look {
            case .answer(let answer): return answer
            case .serve(let ticket, let bytes, let residency):
                return .found([bytes], residency: residency) { [weak self] in self?.endUpload(ticket, isSent: $0) }
            case .get(let key, let chunks):
                (hasAsked, isFollowed) = (true, true)
                dependencies.fetchQueue.post(.relay(key, chunks, request.trace))
            case .wait(let key):
                if let trace = request.trace, !isFollowed {
                    dependencies.fetchQueue.post(.follow(key, request.at, trace))
                }
                isFollowed = true
                let hasWaited = await waiting.wait(for: .chunk(key, request.at), atMost: deadline - view.now) {
                    blobs.table.withLock { $0.swarms[key]?.isResident(request.at) == false }
                }
                if !hasWaited { return .busy(retryAfter: WaitingRoom.overloadPause, suppliers: []) }
                if Task.isCancelled { return .absent(nil) }
            }
        }
    }

    func part(_ request: PartRequest, for peer: NodeName) async -> ChunkAnswer {
        var isLeaving: Bool { blobs.table.withLock { $0.isLeaving } }
        guard !isLeaving else { return .refused(.leaving) }
        let answer: ChunkAnswer = await partTable.answer(request, for: peer)
        if case .absent = answer, isLeaving { return .refused(.leaving) }
        return answer
    }

    /// A node asks this when it is ready to take part in the blob's download (`Introductions`).
    func residency(
        blob: WireID, proof: WireID, for peer: NodeName
    ) async -> (residency: PeerResidency, chunkCount: Int)? {
        blobs.table.withLock { table in
            guard let key = table.byID[blob], let swarm = table.swarms[key],
                swarm.name(of: 0, in: blob, asker: peer, supplier: view.own) == proof,
                let residency = PeerResidency(first: 0, bits: swarm.residency)
            else { return nil }
            if !swarm.isComplete {
                view.state.withLock { [now = view.now] state in
                    state.index.noteInterest(of: peer, in: blob, now: now)
                    state.selector.noteReady(peer, for: blob)
                }
            }
            return (residency, swarm.count)
        }
    }

    func serveReports(of new: NodeReporter) { reporter.withLock { $0.value = new } }

    func report() async -> [UInt8]? { try? await reporter.withLock { $0.value }?.encodedForPeers() }

    /// Notes the end of an answer to a peer.
    func noteServed(_ served: PeerServed) {
        view.clusterMetrics.served[served.kind.rawValue, served.outcome.rawValue].increment()
        record(served)
        guard [.chunks, .part].contains(served.kind), [.sent, .lost, .unreadable].contains(served.outcome) else {
            return
        }
        view.clusterMetrics.servedBytes.increment(by: served.bytes)
        view.clusterMetrics.sentWireBytes.increment(by: served.wireBytes)
        if served.kind == .chunks { view.clusterMetrics.servedChunkBytes.increment(by: served.bytes) }
        given.withLock { $0[served.peer, default: PeerBytes()].add(served.bytes, of: served.kind) }
    }

    /// Adds an answer as a span to the trace of its request.
    private func record(_ served: PeerServed) {
        guard let request = served.request, let own = request.trace, let parent = served.parent else { return }
        let end = SpanRecorder.now
        let key: BlobKey? = blobs.table.withLock { $0.byID[request.blob] }
        let manifest: Digest? = images.manifest(withBlob: request.blob)
        let span = Span(
            id: own.span, parent: parent,
            step: .serve(
                Span.Subject(blob: key?.blob, manifest: manifest, chunk: request.at), peer: served.peer,
                rank: request.rank.rawValue, count: request.count),
            begin: end - served.elapsed, end: end, bytes: served.bytes, result: served.outcome.rawValue,
            isError: [.lost, .unreadable].contains(served.outcome))
        dependencies.spans.add([SpanTracker.Ended(trace: own.trace, spans: [span])])
    }

    private func endUpload(_ ticket: UInt64, isSent: Bool) {
        let time = view.now
        blobs.table.withLock { table in
            if isSent { table.admission.noteSent(ticket, now: time) }
            table.admission.finish(ticket)
        }
    }

    // MARK: - Complaints

    /// Handles the complaint of a peer that we sent wrong bytes. The chunk is hashed on disk, and fetched again if it
    /// is damaged.
    func complaint(_ complaint: PeerComplaint, from peer: NodeName) async {
        view.clusterMetrics.complaints.increment()
        let key = blobs.table.withLock { table -> BlobKey? in
            guard let key = table.byID[complaint.blob], let swarm = table.swarms[key],
                swarm.name(of: complaint.at, in: complaint.blob, asker: peer, supplier: view.own) == complaint.chunk,
                swarm.isResident(complaint.at)
            else { return nil }
            return key
        }
        await partTable.check(complaint, from: peer)
        if let key { await complaints.check(complaint.at...complaint.at, of: key, from: peer) }
    }
}
