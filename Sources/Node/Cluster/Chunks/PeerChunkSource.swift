import AgentTelemetry
import Catalogue
import ChunkCore
import ControlAPI
import FetchScheduling
import Fetching
import Glibc
import Gossip
import HTTPTransfer
import Logging
import PeerNetwork
import Synchronization

/// Asks peers for chunks, and reports the outcomes to `PeerSelector`. Thread-safe.
package final class PeerChunkSource: PeerFetcher {
    private let view: ClusterView
    private let blobs: SharedBlobs
    private let client: PeerClient
    private let gate: GateClient
    private let introducer: Introducer
    private let deltas: DeltaPlans
    /// The latest request for a blob's descriptor. Each waits for the one before it, because a model can have more
    /// files than the gate accepts requests at once.
    private let lastOpening: Mutex<Task<Void, Never>?> = Mutex(nil)
    private var now: Duration { view.now }

    init(_ view: ClusterView, blobs: SharedBlobs, deltas: DeltaPlans, client: PeerClient, gate: GateClient) {
        (self.view, self.blobs, self.deltas, self.client, self.gate) = (view, blobs, deltas, client, gate)
        introducer = Introducer(view, blobs: blobs, client: client)
    }

    package func plan(_ chunks: [(chunk: Int, rank: FetchRank)], of blob: BlobKey, layout: BlobLayout) -> [PeerSelector
        .Plan]
    {
        let time = now
        let id: WireID? = blobs.begin(chunks.map(\.chunk), of: blob)
        introducer.introduce(blob)
        let segments: RetentionSegments? =
            view.hasHolders.load(ordering: .relaxed)
            ? RetentionSegments(chunkCount: layout.index.count, rawSize: layout.index.rawSize) : nil
        var plans: [PeerSelector.Plan] = view.state.withLock { state in
            guard let id else { return chunks.map { _ in PeerSelector.Plan() } }
            return state.selector.plan(chunks, of: id, layout: layout, index: state.index, now: time) {
                segments?.segment(of: $0) ?? 0
            }
        }
        if time < Self.joinTime, id == nil || view.state.withLock({ $0.index.liveCount <= 1 }) {
            for number in plans.indices { plans[number].expectsPeer = true }
        }
        return plans
    }

    package func knowsCompleteCopy(of blob: BlobKey) -> Bool {
        guard let id = blobs.begin([], of: blob) else { return false }
        return view.isCompleteOnPeer(id) || view.hasHolders.load(ordering: .relaxed) && view.isCompleteOnHolders(id)
    }

    /// Time after its start in which a node may not have found the peers of its images yet. A registry's refusal is not
    /// final until then.
    private static let joinTime: Duration = .seconds(10)

    package func begin(_ request: SourceRequest) -> SourceExchange? {
        guard let handle = try? client.begin() else { return nil }
        return SourceExchange(framed: handle.control) { [self] sink in await fetch(request, handle, sink) }
    }

    /// A request, and the facts that are needed to learn from its result.
    private struct Asking {
        let request: ChunkRequest
        let endpoint: PeerEndpoint
        let segment: UInt64
        let sizes: [Int]

        var bytes: Int { sizes.reduce(0, +) }
    }

    /// The name of peers as a source in metrics.
    private static let source = "peer"

    private func fetch(
        _ request: SourceRequest, _ handle: PeerHTTP.Handle, _ sink: @escaping SourceExchange.FramedSink
    ) async -> RangeEnd {
        let plan = request.plan
        guard case .peer(let name, let isFetch) = plan.source, let asking = asking(request, name, isFetch) else {
            return RangeEnd(Self.source, failure: .permanent, word: "unknown", isError: true)
        }
        let offered: OfferedDeltas? = await offerDeltas(asking, request)
        var wanted: ChunkRequest = asking.request
        wanted.deltas = offered?.offer
        let begun = now
        let timeout = view.state.withLock {
            $0.selector.noteStarted(name, bytes: asking.bytes, wait: plan.wait, now: begun)
        }
        let pace = Mutex(PeerPace(begun: begun, limits: view.state.withLock { $0.selector.limits }))
        let isNoted = Atomic(false)
        @Sendable func note(_ outcome: PeerSelector.Outcome) {
            guard !isNoted.exchange(true, ordering: .relaxed) else { return }
            let time = now
            view.state.withLock {
                $0.selector.noteEnded(
                    name, bytes: asking.bytes, of: asking.request.blob, segment: asking.segment, fetch: isFetch,
                    outcome,
                    now: time)
            }
        }
        @Sendable func take(_ piece: UnsafeRawBufferPointer, _ frame: PeerFrame?) -> SinkDecision {
            pace.withLock { $0.noteBytes(piece.count, now: now) }
            let decision = sink(piece, frame)
            if decision == .pause { pace.withLock { $0.wasPaused = true } }
            return decision
        }
        return await withTaskCancellationHandler {
            do throws(PeerError) {
                let result = try await client.fetch(
                    wanted, from: asking.endpoint, limit: UInt64(asking.bytes), firstByte: timeout,
                    handle: handle, frames: FrameSink(sizes: asking.sizes, deltas: offered, take: take),
                    sink: { take($0, nil) })
                let (first, wasPaused) = pace.withLock { ($0.firstByte, $0.wasPaused) }
                let (outcome, end) = learn(
                    result, asking, begun: begun, first: first, ended: wasPaused ? first ?? now : now)
                note(outcome)
                let sent: Int = wasPaused ? 0 : pace.withLock { $0.bytes }
                view.state.withLock { [now] in $0.selector.noteSent(sent, in: now - begun, by: name) }
                return end
            } catch {
                view.metrics.noteFetchError(Self.source, error.reason)
                note(outcome(of: error, pace.withLock { $0 }, from: name, begun: begun))
                var end = RangeEnd(
                    Self.source, failure: .transient(retryAfter: nil), word: error.reason,
                    isError: error.code != .cancelled)
                end.isDamaged = error.isCorrupt
                return end
            }
        } onCancel: {
            // The reader's next miss comes before this request has ended, and must not wait for the same peer again.
            note(pace.withLock { $0.cancellation(now: now) })
        }
    }

    private func offerDeltas(_ asking: Asking, _ asked: SourceRequest) async -> OfferedDeltas? {
        let (request, index): (ChunkRequest, ChunkIndex) = (asking.request, asked.description.layout.index)
        guard request.compression?.invitesDeltas(for: request.rank) == true,
            let plan = await deltas.plan(for: asked.blob, index, mayWait: request.rank != .demand)
        else { return nil }
        return deltas.offer(plan, for: request.at..<request.at + request.count, of: index, to: asking.endpoint.name)
    }

    private func asking(_ asked: SourceRequest, _ name: NodeName, _ isFetch: Bool) -> Asking? {
        let (plan, layout) = (asked.plan, asked.description.layout)
        guard let endpoint = view.endpoint(of: name) else { return nil }
        let offer = CompressionOffer(
            linkRate: client.linkRate(from: name), isOtherZone: view.isInOtherZone(name),
            isReaderBlocked: plan.rank == .demand)
        return blobs.table.withLock { table in
            guard let swarm = table.swarms[asked.blob],
                let chunk = swarm.name(of: plan.chunks.lowerBound, asker: view.own, supplier: name)
            else { return nil }
            let rank: PeerRank =
                switch plan.rank {
                case .demand, .relayed: .demand
                case .readAhead, .replay: .ahead
                case .background: .background
                }
            return Asking(
                request: ChunkRequest(
                    chunk: chunk, blob: swarm.id, at: plan.chunks.lowerBound,
                    count: min(plan.chunks.count, PeerProtocol.maxCount), rank: rank, wait: plan.wait, fetch: isFetch,
                    trace: asked.trace, compression: offer),
                endpoint: endpoint, segment: layout.segment(of: plan.chunks.lowerBound),
                sizes: plan.chunks.map { layout.index[$0].size })
        }
    }

    private func learn(
        _ result: ChunkFetchResult, _ asking: Asking, begun: Duration, first: Duration?, ended: Duration
    ) -> (PeerSelector.Outcome, RangeEnd) {
        let time = now
        let (name, blob): (NodeName, WireID) = (asking.endpoint.name, asking.request.blob)
        @discardableResult
        func note(_ residency: PeerResidency?) -> ResidencyWindow? {
            guard let residency, let window = ResidencyWindow(first: residency.first, bits: residency.bits) else {
                return nil
            }
            view.state.withLock { $0.index.learn(name, blob, window, now: time) }
            return window
        }
        switch result {
        case .delivered(let bytes, let residency):
            note(residency)
            if residency == nil {
                view.state.withLock {
                    $0.index.learn(name, blob, chunk: asking.request.at, isResident: true, now: time)
                }
            }
            return (
                .served(bytes: Int(bytes), firstByte: (first ?? ended) - begun, elapsed: ended - begun),
                RangeEnd(Self.source)
            )
        case .absent(let residency):
            let isDeclined: Bool = asking.request.fetch && residency != nil && view.hasHolders.load(ordering: .relaxed)
            return (
                .notFound(chunk: asking.request.at, residency: note(residency)),
                RangeEnd(Self.source, failure: isDeclined ? .absent : .transient(retryAfter: nil), word: "absent")
            )
        case .busy(let retryAfter, let suppliers):
            return (
                .busy(retryAfter: retryAfter, suppliers: suppliers),
                RangeEnd(Self.source, failure: .transient(retryAfter: nil), word: "busy")
            )
        case .refused(let reason):
            view.metrics.noteFetchError(Self.source, "refused_" + reason)
            return (.refused, RangeEnd(Self.source, failure: .permanent, word: "refused_" + reason, isError: true))
        }
    }

    private func outcome(of error: PeerError, _ pace: PeerPace, from peer: NodeName, begun: Duration)
        -> PeerSelector.Outcome
    {
        switch error.code {
        case .cancelled: pace.cancellation(now: now)
        case .timeout: .stalled
        // The handshake of a starved peer has timed out. A refused connection fails at once.
        case .unreachable where now - begun >= .seconds(1) && view.slowdown(of: peer) > 1: .stalled
        case .peerOverloaded: .peerOverloaded
        // The request never left this node.
        case .overloaded: .cancelled(silence: .zero)
        default: .failed
        }
    }

    package func complain(to peer: NodeName, of blob: BlobKey, chunk: Int) {
        view.quarantine(peer, because: "sent corrupt data for chunk \(chunk) of \(blob.blob)")
        guard let swarm = blobs.table.withLock({ $0.swarms[blob] }), let endpoint = view.endpoint(of: peer),
            let name = swarm.name(of: chunk, asker: view.own, supplier: peer)
        else { return }
        Task { [client] in
            // An error can be ignored: the peer is in quarantine in any case.
            try? await client.complain(PeerComplaint(chunk: name, blob: swarm.id, at: chunk), to: endpoint)
        }
    }

    package func noteOutrun(_ peer: NodeName, rate: Double) {
        view.state.withLock { [now] in $0.selector.noteOutrun(peer, rate: rate, now: now) }
    }

    // MARK: - Our own content

    package func noteResident(_ blob: BlobKey, _ chunk: Int) { blobs.end(chunk, of: blob, isResident: true) }

    package func noteFailed(_ blob: BlobKey, _ chunk: Int) { blobs.end(chunk, of: blob, isResident: false) }

    package func attached(_ blob: BlobKey, handle: UInt32, on connection: GateConnection, residency: [UInt8]) {
        let isOpened: Bool? = blobs.table.withLock { table in
            table.swarms[blob]?.set(residency)
            defer { table.swarms[blob]?.opened = (connection.number, handle) }
            return table.swarms[blob].map { $0.opened?.connection == connection.number && $0.opened?.handle == handle }
        }
        // This is called again when the blob is shared. After a restart blobs are attached for readers first, and
        // shared later.
        guard let isOpened else { return }
        // Any other blob has been here before, and may never be read again.
        if residency.allSatisfy({ $0 == 0 }) { introducer.introduce(blob) }
        if !isOpened { lastOpening.withLock { last in last = open(blob, handle, on: connection, after: last) } }
    }

    /// Returns when the blobs that were attached so far can be served.
    func waitUntilOpened() async { await lastOpening.withLock { $0 }?.value }

    private func open(
        _ blob: BlobKey, _ handle: UInt32, on connection: GateConnection, after previous: Task<Void, Never>?
    ) -> Task<Void, Never> {
        Task { [self] in
            await previous?.value
            do throws(AgentError) {
                let file = try await gate.blobFile(handle, on: connection)
                blobs.table.withLock { $0.swarms[blob]?.file = file }
            } catch {
                // Peers are told "busy" until the blob is attached again.
                blobs.table.withLock { $0.swarms[blob]?.opened = nil }
                // The blob was removed meanwhile, or the end of the connection has its own message.
                if error.errno == ENOENT || error.code == .gateAway { return }
                view.logger.warning("a blob cannot be served to peers", metadata: ["error": "\(error)"])
            }
        }
    }
}
