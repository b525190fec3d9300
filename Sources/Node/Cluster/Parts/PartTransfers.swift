import AgentTelemetry
import ChunkModel
import ChunkResolution
import HTTPTransfer
import Integrity
import LinuxSystem
import Logging
import PeerNetwork
import Synchronization

/// A blob of the mirror, or a piece of a layer or of a model's file, as peers know it. A value.
package struct PeerPart: Sendable {
    /// It is object `number` of the `count` that the content index tracks under `id`.
    let id: WireID
    let number: Int
    let count: Int
    let key: ManifestKey?
    /// That of a piece says which piece it is, and nothing of its bytes.
    let digest: Digest
    let size: UInt64
    let isPiece: Bool
    /// The fetch tree, if it has none of its own.
    var tree: UInt64?
    /// Replaces the caller's time limit, and lets one request use all of it.
    var timeLimit: Duration?

    func request(asker: NodeName, holder: NodeName) -> PartRequest {
        PartRequest(part: .name(of: digest, key: key, asker: asker, holder: holder), at: number, blob: id, rank: .ahead)
    }
}

/// Fetches every `PeerPart`, with one list of skipped peers and one response to wrong bytes. Thread-safe.
package final class PartTransfers: Sendable {
    /// Complaints to one peer about one blob. It accepts no more at once.
    private static let maxComplaints: Int = 16

    let skipped: Mutex<SkippedPeers> = Mutex(SkippedPeers())
    /// A client of its own: whole blobs are written to a disk, and no chunk may wait behind them.
    let client: PeerClient
    private let view: ClusterView

    init(_ view: ClusterView, client: PeerClient) { (self.view, self.client) = (view, client) }

    /// Fetches a part to the start of a file. A blob is verified, a piece is not.
    /// - Returns: the peer that sent it; nil if none did, and the file's contents are of no use.
    package func fetch(
        _ part: PeerPart, of repository: String, into file: File, within timeout: Duration, isLastResort: Bool
    ) async throws(SystemError) -> NodeName? {
        let time: Duration = part.timeLimit ?? timeout
        let deadline: Duration = view.now + time
        var download = PartDownload(
            view: view, client: client, digest: part.isPiece ? nil : part.digest, size: part.size, file: file,
            onCorrupt: { [self] in complain(about: [part], to: $0) })
        var search = PeerSearch(
            part.isPiece ? .piece : .blob, isLastResort ? .last : .first, number: part.number, of: part.count,
            in: part.id, bytes: Int(min(part.size, LayerPieces.size)), within: time, segment: part.tree)
        func avoided() -> Set<NodeName> {
            skipped.withLock { $0.peers(of: repository, isLastResort: isLastResort, now: view.now) }
        }
        func note(_ fault: SkippedPeers.Fault, of peer: NodeName) {
            // A blob can have any size, so the time that it takes says nothing about the peer.
            guard part.isPiece || fault == .failed else { return }
            skipped.withLock { $0.note(fault, of: peer, in: repository, now: view.now) }
        }
        var last: NodeName?
        while let (asked, peer) = await view.next(in: &search, avoiding: avoided()) {
            var request: PartRequest = part.request(asker: view.own, holder: peer.name)
            (request.fetch, request.wait, last) = (asked.fetch, asked.wait, peer.name)
            // A parent asks its children before it responds. If both kinds of request shared their connections, two
            // nodes could each wait for a request that is queued behind their own.
            download.priority = asked.fetch ? .prefetch : .onDemand
            do {
                let limit: Duration = part.timeLimit == nil ? asked.timeout : max(asked.timeout, deadline - view.now)
                guard let outcome = try await download.attempt(request, to: peer, within: limit) else {
                    skipped.withLock { $0.noteSuccess(of: peer.name, in: repository) }
                    return peer.name
                }
                search.note(outcome, of: asked, now: view.now)
            } catch let error as SystemError { throw error } catch {
                if Task.isCancelled { return nil }
                if let error = error as? PeerError { view.metrics.noteFetchError("peer", error.reason) }
                view.logger.info(
                    "a blob could not be fetched from a peer",
                    metadata: ["peer": "\(peer.name)", "repository": "\(repository)", "error": "\(error)"])
                search.note(.failed, of: asked, now: view.now)
                note((error as? PeerError)?.code == .timeout ? .timedOut : .failed, of: peer.name)
            }
        }
        if let last, view.now >= deadline { note(.stalled, of: last) }
        return nil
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
                let name: WireID = part.request(asker: own, holder: peer).part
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
