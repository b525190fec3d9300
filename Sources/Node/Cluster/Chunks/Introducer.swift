import Catalogue
import ChunkCore
import Concurrency
import FetchScheduling
import Gossip
import PeerNetwork
import Synchronization

/// Sends the requests that `Introductions` names, in the background. Thread-safe.
final class Introducer: Sendable {
    private struct Request: Sendable {
        let peer: NodeName
        let blob: WireID
        let proof: WireID
    }

    /// Limit of blobs that wait for their turn. Others get it when they are next read.
    private static let maxWaiting: Int = 64

    /// Blobs take turns, since these requests share their few connections with the membership's probes.
    private let queue: Mutex<(waiting: Int, last: Task<Void, Never>?)> = Mutex((0, nil))
    private let view: ClusterView
    private let blobs: SharedBlobs
    private let client: PeerClient

    init(_ view: ClusterView, blobs: SharedBlobs, client: PeerClient) {
        (self.view, self.blobs, self.client) = (view, blobs, client)
    }

    /// Asks the nodes that have not been asked yet which chunks of the blob they have.
    func introduce(_ blob: BlobKey) {
        queue.withLock { queue in
            guard queue.waiting < Self.maxWaiting, case let requests = requests(for: blob), !requests.isEmpty
            else { return }
            queue.waiting += 1
            queue.last = Task { [self, previous = queue.last] in
                await previous?.value
                await requests.concurrentMap { await self.send($0) }
                self.queue.withLock { $0.waiting -= 1 }
            }
        }
    }

    private func requests(for blob: BlobKey) -> [Request] {
        blobs.table.withLock { [now = view.now] table in
            guard let swarm = table.swarms[blob], !swarm.isComplete else { return [] }
            var introductions = swarm.introductions
            let peers = view.state.withLock {
                introductions.next(for: swarm.id, chunkCount: swarm.count, $0.selector, $0.index, now: now)
            }
            table.swarms[blob]?.introductions = introductions
            return peers.compactMap { peer in
                swarm.name(of: 0, asker: view.own, supplier: peer).map {
                    Request(peer: peer, blob: swarm.id, proof: $0)
                }
            }
        }
    }

    /// Without an answer, some chunks may be downloaded twice.
    private func send(_ request: Request) async {
        guard let endpoint = view.endpoint(of: request.peer) else { return }
        let bits: [UInt8]? = try? await withPeerTimeout(Trackers.announceTimeout, request.peer) { [client] in
            try await client.residency(blob: request.blob, proof: request.proof, of: endpoint)?.residency.bits
        }
        guard let window = bits.flatMap({ ResidencyWindow(whole: $0) }) else { return }
        view.state.withLock { [now = view.now] in $0.index.learn(request.peer, request.blob, window, now: now) }
    }
}
