import AgentTelemetry
import ChunkCore
import Concurrency
import FetchScheduling
import HTTPTransfer
import Integrity
import LinuxSystem
import Logging
import PeerNetwork
import RegistryClient
import Synchronization

/// Runs a request to a peer. Throws when it takes longer than `time`.
func withPeerTimeout<Value: Sendable>(
    _ time: Duration, _ peer: NodeName, _ body: @escaping @Sendable () async throws -> Value
) async throws -> Value {
    try await withTimeout(time, throwing: PeerError(.timeout, "\(peer): the response did not arrive in time"), body)
}

/// A native image's part, a document, or a piece of a layer or file, as peers know it. A value.
package struct PeerPart: Sendable {
    let kind: PeerSearch.Kind
    /// It is object `number` of the `count` that the content index tracks under `id`.
    let id: WireID
    let number: Int
    let count: Int
    let key: ManifestKey?
    /// That of a piece or document says which one it is, and nothing of its bytes.
    let digest: Digest
    /// That of a document is a limit.
    let size: UInt64
    /// The fetch tree, if it has none of its own.
    var tree: UInt64?
    /// Replaces the caller's time limit, and lets one request use all of it.
    var timeLimit: Duration?

    func request(asker: NodeName, supplier: NodeName, isBackground: Bool = false) -> PartRequest {
        PartRequest(
            part: .name(of: digest, key: key, asker: asker, supplier: supplier), at: number, blob: id,
            rank: isBackground ? .background : kind.isRelayed ? .ahead : .demand)
    }
}

/// Fetches every `PeerPart`, with one list of skipped peers and one response to wrong bytes. Thread-safe.
package final class PeerTransfers: Sendable {
    /// Complaints to one peer about one blob. It accepts no more at once.
    private static let maxComplaints: Int = 16

    let skipped: Mutex<SkippedPeers> = Mutex(SkippedPeers())
    /// A client of its own: whole blobs are written to a disk, and no chunk may wait behind them.
    let client: PeerClient
    /// The one for chunks. A mount waits for its metadata, which goes to memory.
    private let urgentClient: PeerClient
    let view: ClusterView

    init(_ view: ClusterView, client: PeerClient, urgentClient: PeerClient) {
        (self.view, self.client, self.urgentClient) = (view, client, urgentClient)
    }

    /// Fetches a part to the start of a file, and verifies it unless it is a piece.
    /// - Parameter isBackground: whether no pod waits for the part. It is evaluated for each request.
    /// - Parameter shorterTimeout: a limit below `timeout` that may change during the search.
    /// - Returns: the peer that sent it; nil if none did, and the file's contents are of no use.
    package func fetch(
        _ part: PeerPart, of repository: String, into file: File, within timeout: Duration, isLastResort: Bool,
        isBackground: () -> Bool = { false }, shorterTimeout: @escaping @Sendable () -> Duration? = { nil }
    ) async throws(SystemError) -> NodeName? {
        try await search(
            for: part, of: repository, in: isLastResort ? .last : .first, within: timeout, isLastResort: isLastResort,
            shorterTimeout: shorterTimeout
        ) { try await attempt(part, $0, $1, into: file, within: $2, isBackground: isBackground()) }
    }

    /// Asks one peer after the other, until `attempt` returns nil instead of an outcome. Returns that peer.
    func search(
        for part: PeerPart, of repository: String, in round: PeerSearch.Round, within timeout: Duration,
        isLastResort: Bool, shorterTimeout: @escaping @Sendable () -> Duration? = { nil },
        _ attempt: (PeerSearch.Request, PeerEndpoint, _ limit: Duration) async throws -> PeerSearch.Outcome?
    ) async throws(SystemError) -> NodeName? {
        let time: Duration = part.timeLimit ?? timeout
        let start: Duration = view.now
        func timeLeft() -> Duration { start + (shorterTimeout() ?? time) - view.now }
        var search = PeerSearch(
            part.kind, round, number: part.kind.isRelayed ? part.number : 0, of: part.count,
            in: part.id, bytes: Int(min(part.size, LayerPieces.size)), within: time, segment: part.tree)
        func avoided() -> Set<NodeName> {
            skipped.withLock { $0.peers(of: repository, isLastResort: isLastResort, now: view.now) }
        }
        func note(_ fault: SkippedPeers.Fault, of peer: NodeName) {
            // Only a piece has a bounded size, so the time of anything else says nothing about the peer.
            guard part.kind == .piece || fault == .failed else { return }
            skipped.withLock { $0.note(fault, of: peer, in: repository, now: view.now) }
        }
        var last: NodeName?
        while let (asked, peer) = await view.next(in: &search, avoiding: avoided()) {
            var limit: Duration = part.timeLimit == nil ? asked.timeout : max(asked.timeout, timeLeft())
            if shorterTimeout() != nil { limit = min(limit, timeLeft()) }
            guard limit > .zero else { break }
            last = peer.name
            do {
                guard let outcome = try await attempt(asked, peer, limit) else {
                    skipped.withLock { $0.noteSuccess(of: peer.name, in: repository) }
                    return peer.name
                }
                search.note(outcome, of: asked, now: view.now)
            } catch let error as SystemError { throw error } catch {
                if Task.isCancelled { return nil }
                if let error = error as? PeerError, part.kind.isRelayed {
                    view.metrics.noteFetchError("peer", error.reason)
                } else if let error = error as? PeerError {
                    view.noteFailure(error, of: peer.name, wait: asked.wait, within: asked.timeout)
                }
                view.logger.info(
                    "a blob could not be fetched from a peer",
                    metadata: ["peer": "\(peer.name)", "repository": "\(repository)", "error": "\(error)"])
                search.note(.failed, of: asked, now: view.now)
                note((error as? PeerError)?.code == .timeout ? .timedOut : .failed, of: peer.name)
            }
        }
        if let last, timeLeft() <= .zero { note(.stalled, of: last) }
        return nil
    }

    /// Sends one request. Returns nil when the part is in the file, and otherwise the outcome for the search.
    private func attempt(
        _ part: PeerPart, _ asked: PeerSearch.Request, _ peer: PeerEndpoint, into file: File, within time: Duration,
        isBackground: Bool
    ) async throws -> PeerSearch.Outcome? {
        let writer = SinkWriter(isHashing: part.kind != .piece)
        let begun: Duration = view.now
        let isArriving = Atomic(false)
        let result: ChunkFetchResult
        do {
            result = try await withPeerTimeout(time, peer.name) { [self] in
                try await request(part, from: peer, fetch: asked.fetch, wait: asked.wait, isBackground: isBackground) {
                    isArriving.store(true, ordering: .relaxed)
                    return writer.write($0, to: file)
                }
            }
        } catch let error as PeerError where error.code == .timeout && part.kind == .piece && !asked.fetch {
            // A background piece may only have yielded to other uploads.
            if !isBackground, isArriving.load(ordering: .relaxed) { noteIfSlow(peer.name) }
            throw error
        }
        if part.kind == .piece {
            let time: Duration = view.now - begun
            view.state.withLock { $0.selector.noteSent(Int(writer.count), in: time, by: peer.name) }
        }
        if let outcome = Self.outcome(of: result) { return outcome }
        if let failure = writer.failure { throw failure }
        let found: Digest = writer.digest() ?? part.digest
        if writer.count == part.size, found == part.digest { return nil }
        view.quarantine(peer.name, because: "sent corrupt or incomplete data")
        view.logger.warning(
            "a peer sent corrupt or incomplete data",
            metadata: [
                "peer": "\(peer.name)", "found": "\(found)", "expected": "\(part.digest)",
                "bytes": "\(writer.count) of \(part.size)",
            ])
        // A node verifies metadata itself before each response.
        if part.kind.isRelayed { complain(about: [part], to: peer.name) }
        return .answered
    }

    /// Sends the request for a part, and passes the bytes of the response to `sink`.
    func request(
        _ part: PeerPart, from peer: PeerEndpoint, fetch: Bool = false, wait: Duration, isBackground: Bool = false,
        sink: @escaping @Sendable (UnsafeRawBufferPointer) -> SinkDecision
    ) async throws(PeerError) -> ChunkFetchResult {
        var request: PartRequest = part.request(asker: view.own, supplier: peer.name, isBackground: isBackground)
        (request.fetch, request.wait) = (fetch, wait)
        // A parent asks its children before it responds. If both kinds of request shared their connections, two nodes
        // could each wait for a request that is queued behind their own.
        return try await (part.kind.isRelayed ? client : urgentClient).fetch(
            request, from: peer, size: part.size, priority: fetch ? .prefetch : .onDemand, sink: sink)
    }

    /// A piece also times out on a fast link, if the peer stops or has many to send.
    private func noteIfSlow(_ peer: NodeName) {
        guard let rate: Int = client.linkRate(from: peer), rate < LayerPieces.size else { return }
        skipped.withLock { $0.note(.slowLink, of: peer, in: "", now: view.now) }
        view.state.withLock { [now = view.now] in $0.selector.noteOutrun(peer, rate: Double(rate), now: now) }
    }

    /// Nil if the peer has delivered.
    static func outcome(of result: ChunkFetchResult) -> PeerSearch.Outcome? {
        switch result {
        case .delivered: nil
        case .absent, .refused: .answered
        case .busy(let retryAfter, _): .busy(retryAfter: retryAfter)
        }
    }

    /// Skips a peer whose pieces differed from the verified blob, and tells it so.
    package func report(_ pieces: [PeerPart], of blob: Digest, in repository: String, from peer: NodeName) {
        skipped.withLock { $0.noteWrongBytes(of: peer, in: repository, now: view.now) }
        view.metrics.noteFetchError("peer", "wrong_bytes")
        view.logger.warning(
            "a peer sent a corrupt segment of a blob", metadata: ["peer": "\(peer)", "blob": "\(blob)"])
        complain(about: pieces, to: peer)
    }

    private func complain(about parts: [PeerPart], to peer: NodeName) {
        guard let endpoint = view.endpoint(of: peer) else { return }
        Task { [client, own = view.own] in
            for part in parts.prefix(Self.maxComplaints) {
                let name: WireID = part.request(asker: own, supplier: peer).part
                // An error can be ignored: the peer is skipped in any case.
                try? await client.complain(PeerComplaint(chunk: name, blob: part.id, at: part.number), to: endpoint)
            }
        }
    }
}

extension PartRequest {
    /// The request whose response a complaint is about.
    init(_ complaint: PeerComplaint) { self.init(part: complaint.chunk, at: complaint.at, blob: complaint.blob) }
}
