import AgentTelemetry
import Buckets
import LazyIndex
import PeerNetwork
import Synchronization
import Telemetry

/// The routes of the indexer.
final class ClusterIndexerServer: PeerRequestHandler {
    private let indexer: ClusterIndexer
    private let objects: ObjectIndexer
    /// What buckets have sent to the indexer. It keeps no state, so the nodes that ask add this to their savings.
    private let originBytes: Counter
    private let reported: Mutex<UInt64> = Mutex(0)

    init(indexer: ClusterIndexer, objects: ObjectIndexer, originBytes: Counter) {
        (self.indexer, self.objects, self.originBytes) = (indexer, objects, originBytes)
    }

    func bodyLimit(method: String, target: String) -> Int { IndexProtocol.bodyLimit(of: target) }

    func respond(to request: PeerRequest) async -> PeerResponse {
        guard request.method == "POST" else { return PeerResponse(405) }
        if request.target == ObjectProtocol.path {
            guard let answer = await objects.respond(to: request.peer, body: request.body) else {
                return PeerResponse(400)
            }
            let bytes = reported.withLock { reported in
                let total = originBytes.value
                return total - exchange(&reported, with: total)
            }
            return PeerResponse(200, headers: [(AgentMetrics.originBytesHeader, "\(bytes)")], body: .bytes(answer))
        }
        let answer: (status: Int, body: [UInt8]) = await indexer.respond(
            to: request.peer, target: request.target, body: request.body)
        return PeerResponse(answer.status, body: .bytes(answer.body))
    }
}
