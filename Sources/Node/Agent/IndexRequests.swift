import AgentTelemetry
import ChunkCore
import HTTPTransfer
import Indexer
import Logging
import OCISpec
import PeerNetwork
import Synchronization
import Telemetry

/// Tells the cluster's indexer of OCI images that have no lazy index: docs/internals/formats/lazy.md, "The indexer".
/// Thread-safe.
final class IndexRequests: Sendable {
    /// How long the indexer is not told of the same image again.
    private static let pause = Duration.seconds(600)
    /// Limit of images that are remembered. When it is reached, all are forgotten.
    private static let maxKnown = 4096
    private static let limit = Duration.seconds(10)

    private let address: PeerAddress
    private let http: PeerHTTP
    private let metrics: AgentMetrics
    private let logger: Logger
    private let known = Mutex<[Reference: ContinuousClock.Instant]>([:])

    init(_ address: PeerAddress, store: IdentityStore, metrics: AgentMetrics, logger: Logger) {
        self.address = address
        http = PeerHTTP(store: store)
        self.metrics = metrics
        self.logger = logger
    }

    /// Asks for the index of an image, which is named by its manifest's digest. Nothing waits for the answer.
    func ask(_ image: Reference) {
        guard let digest = image.digest else { return }
        let now = ContinuousClock.now
        let isNews = known.withLock { known in
            if let last = known[image], now - last < Self.pause { return false }
            if known.count >= Self.maxKnown { known = [:] }
            known[image] = now
            return true
        }
        if isNews { Task { await send(image, digest) } }
    }

    private func send(_ image: Reference, _ digest: Digest) async {
        var call = PeerHTTP.Call(.post, IndexerServer.path)
        call.body = Array("\(image.name)@\(digest)".utf8)
        call.timeouts = PeerHTTP.timeouts(total: Self.limit)
        do throws(PeerError) {
            let (_, answer) = try await http.perform(call, at: address, try http.begin(), sink: .collecting(limit: 0))
            guard answer.head.status == 202 else {
                throw PeerError(.unexpected, "the indexer returned status \(answer.head.status)")
            }
            metrics.indexes["asked"].increment()
        } catch {
            metrics.indexes["unasked"].increment()
            logger.warning(
                "the indexer was not notified of an image",
                metadata: ["image": "\(image)", "indexer": "\(address)", "error": "\(error)"])
        }
    }

    func stop() async { await http.shutDown() }
}
