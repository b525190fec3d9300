import LazyIndex
import OCISpec
import PeerNetwork
import Synchronization

/// Takes the requests of nodes for lazy indexes.
package final class IndexerServer: PeerRequestHandler {
    package static let path = "/v1/indexes"
    private static let maxBody = 1024

    private let queue: Mutex<IndexQueue> = Mutex(IndexQueue())
    private let start = ContinuousClock.now
    private let (news, arrival) = AsyncStream.makeStream(of: Void.self, bufferingPolicy: .bufferingNewest(1))

    var count: Int { queue.withLock { $0.count } }

    package func bodyLimit(method: String, target: String) -> Int { target == Self.path ? Self.maxBody : 0 }

    package func respond(to request: PeerRequest) async -> PeerResponse {
        guard request.target == Self.path else { return PeerResponse(404) }
        guard request.method == "POST" else { return PeerResponse(405) }
        guard let image = try? Reference(String(decoding: request.body, as: UTF8.self)), let digest = image.digest
        else {
            return PeerResponse(400)
        }
        let answer = queue.withLock { $0.add(image.byDigest(digest), now: ContinuousClock.now - start) }
        arrival.yield()
        return PeerResponse(answer == .full ? 503 : 202)
    }

    /// Passes one image after the other to `make`, until cancelled.
    func run(_ make: (Reference) async -> Bool) async {
        for await _ in news {
            while !Task.isCancelled, let image = queue.withLock({ $0.next() }) {
                let isMade = await make(image)
                queue.withLock { $0.end(image, isMade: isMade, now: ContinuousClock.now - start) }
            }
        }
    }
}
