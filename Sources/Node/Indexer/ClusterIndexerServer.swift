import Buckets
import LazyIndex
import PeerNetwork

/// The routes of the indexer.
struct ClusterIndexerServer: PeerRequestHandler {
    let indexer: ClusterIndexer
    let objects: ObjectIndexer

    func bodyLimit(method: String, target: String) -> Int { IndexProtocol.bodyLimit(of: target) }

    func respond(to request: PeerRequest) async -> PeerResponse {
        guard request.method == "POST" else { return PeerResponse(405) }
        if request.target == ObjectProtocol.path {
            let answer: [UInt8]? = await objects.respond(to: request.peer, body: request.body)
            return answer.map { PeerResponse(200, body: .bytes($0)) } ?? PeerResponse(400)
        }
        let answer: (status: Int, body: [UInt8]) = await indexer.respond(
            to: request.peer, target: request.target, body: request.body)
        return PeerResponse(answer.status, body: .bytes(answer.body))
    }
}
