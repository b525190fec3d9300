import Catalogue
import ChunkCore
import Concurrency
import FetchScheduling
import Gossip
import LinuxSystem
import Logging
import PeerNetwork
import Synchronization

/// What retention needs of the cluster: docs/internals/formats/cluster.md, "Holders". Thread-safe.
package final class RetentionPeers: RetentionHandler {
    package typealias Handler = @Sendable (_ request: [UInt8], NodeName) async -> [UInt8]?

    package let handler = Mutex<Handler?>(nil)
    private let view: ClusterView
    private let blobs: SharedBlobs
    private let trackers: Trackers
    private let client: PeerClient

    init(_ view: ClusterView, blobs: SharedBlobs, trackers: Trackers, client: PeerClient) {
        self.view = view
        self.blobs = blobs
        self.trackers = trackers
        self.client = client
    }

    package var now: Duration { view.now }
    package var own: NodeRecord { view.state.withLock { $0.membership.own } }

    /// The live holders, which may include this node.
    package func holders() -> [NodeRecord] { selection().members }

    /// Whether gossip reports a member as alive or suspect.
    package func isLive(_ name: NodeName) -> Bool {
        let state: MemberState? = view.state.withLock { $0.membership.member(name)?.state }
        return state == .alive || state == .suspect
    }

    package func selection() -> HolderSelection { view.findHolders() }

    /// False while this node has no certificate, so that a late one does not cost it its share.
    package var lacksHolderRole: Bool {
        let record: NodeRecord = own
        return !record.proof.isEmpty && view.holderRoles.withLock { $0.expiry(in: record) } == nil
    }

    package func retain(_ request: [UInt8], from peer: NodeName) async -> [UInt8]? {
        await handler.withLock { $0 }?(request, peer)
    }

    /// Nil without an answer.
    package func send(_ request: [UInt8], to holder: NodeName) async -> [UInt8]? {
        guard let endpoint = view.endpoint(of: holder) else { return nil }
        do { return try await client.retain(request, at: endpoint) } catch {
            view.logger.debug("a holder did not respond", metadata: ["peer": "\(holder)", "error": "\(error)"])
            return nil
        }
    }

    /// Sets the blobs that this node has only as a holder. It downloads none of their chunks on behalf of peers.
    package func setRetained(_ keys: Set<BlobKey>) { blobs.table.withLock { $0.retained = keys } }

    /// Announces a blob's new chunks, however few they are.
    package func announce(_ blob: BlobKey) { blobs.table.withLock { $0.swarms[blob]?.announced = -1 } }

    /// Those of `chunks` that are absent here and resident on one of these peers, with their sizes.
    package func available(_ chunks: [Int], of blob: BlobKey, on peers: [NodeName]) async -> [(chunk: Int, size: Int)] {
        guard let first: Swarm = blobs.table.withLock({ $0.swarms[blob] }) else { return [] }
        await trackers.seek([first.id])
        guard let id: WireID = blobs.begin([], of: blob), let swarm = blobs.table.withLock({ $0.swarms[blob] })
        else { return [] }
        // Content records are too coarse and too late for a blob that is still arriving.
        await peers.concurrentMap(width: 4) { [view, client] peer in
            guard let endpoint = view.endpoint(of: peer), let proof = swarm.name(of: 0, asker: view.own, supplier: peer)
            else { return }
            // A peer that does not answer has nothing to copy.
            let bits: [UInt8]? = try? await withPeerTimeout(Trackers.announceTimeout, peer) {
                try await client.residency(blob: id, proof: proof, of: endpoint)?.residency.bits
            }
            let start: Int =
                (chunks.first { !swarm.isResident($0) && $0 / 8 < bits?.count ?? 0 && bits?[$0 / 8] != 0 } ?? 0) / 8
            guard let bits,
                let window = ResidencyWindow(
                    first: start * 8, bits: Array(bits.dropFirst(start).prefix(ResidencyWindow.maxChunks / 8)))
            else { return }
            view.state.withLock { [now = view.now] in $0.index.learn(peer, id, window, now: now) }
        }
        let index: ContentIndex = view.snapshot.index
        return chunks.filter { chunk in
            chunk < swarm.count && !swarm.isResident(chunk)
                && index.suppliers(ofChunk: chunk, of: swarm.count, in: id, for: view.own, now: view.now).contains {
                    $0.probability == 1
                }
        }.map { ($0, swarm.layout.index[$0].size) }
    }
}

extension ClusterView {
    /// It updates `hasHolders`.
    @discardableResult
    func findHolders() -> HolderSelection {
        let membership: Membership = snapshot.membership
        let found: HolderSelection = holderRoles.withLock {
            $0.select(from: membership.holders, own: membership.own, unixSeconds: Int64(WallClock.seconds))
        }
        hasHolders.store(!found.members.isEmpty, ordering: .relaxed)
        return found
    }

    /// Whether other holders have announced all of a blob between them.
    func isCompleteOnHolders(_ id: WireID) -> Bool {
        let others: [NodeName] = findHolders().members.map(\.name).filter { $0 != own }
        let parts: [Coverage] = state.withLock { state in
            others.compactMap { state.index.record(of: $0, about: id)?.coverage }
        }
        guard let buckets: Int = parts.map(\.bucketCount).max(), buckets > 0 else { return false }
        return (0..<buckets).allSatisfy { bucket in parts.contains { $0.level(bucket) == 3 } }
    }
}
