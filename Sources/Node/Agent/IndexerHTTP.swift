import AgentTelemetry
import ChunkCore
import HTTPTransfer
import LazyIndex
import PeerNetwork
import Synchronization
import Telemetry

/// A node's connection to the indexer, over mutual TLS. Thread-safe.
final class IndexerHTTP: IndexerConnection {
    private struct State {
        /// The name in the indexer's certificate. Connections are reused once it is known.
        var name: NodeName?
        /// Until then, urgent requests fail at once.
        var unavailableUntil: ContinuousClock.Instant?
    }

    /// Time limit of a request that a pull waits for, and of any other.
    private static let urgentLimit: Duration = .seconds(3)
    private static let backgroundLimit: Duration = .seconds(20)
    /// Time after a failure for which pulls do without the indexer, so that one pull waits for it only once.
    private static let failurePause: Duration = .seconds(10)
    /// Pause before another handshake when the indexer has too many at once.
    private static let overloadPause: Duration = .milliseconds(400)

    private let address: PeerAddress
    private let http: PeerHTTP
    private let originBytes: Counter?
    private let state: Mutex<State> = Mutex(State())

    /// - Parameter originBytes: grows by what the indexer has read from buckets.
    init(_ address: PeerAddress, store: IdentityStore, originBytes: Counter? = nil) {
        self.originBytes = originBytes
        self.address = address
        http = PeerHTTP(store: store)
    }

    func stop() async { await http.shutDown() }

    func post(
        _ target: String, _ body: [UInt8], limit: Int, isUrgent: Bool
    ) async throws -> (status: Int, body: [UInt8]) {
        if isUrgent, let end = state.withLock({ $0.unavailableUntil }), .now < end {
            throw PeerError(.unreachable, "the indexer at \(address) was recently unavailable")
        }
        let end: ContinuousClock.Instant = .now + (isUrgent ? Self.urgentLimit : Self.backgroundLimit)
        var call: PeerHTTP.Call = PeerHTTP.Call(.post, target)
        call.body = body
        call.priority = isUrgent ? .onDemand : .bulk
        while true {
            let name: NodeName? = state.withLock { $0.name }
            let left: Duration = max(end - .now, Self.overloadPause)
            call.timeouts = PeerHTTP.timeouts(firstByte: left, total: left)
            do throws(PeerError) {
                let (found, result): (NodeName, TransferResult) = try await perform(call, name, limit: limit)
                state.withLock { $0 = State(name: found) }
                originBytes?.increment(
                    by: result.head.first(AgentMetrics.originBytesHeader).flatMap { UInt64($0) } ?? 0)
                return (result.head.status, result.body)
            } catch {
                // After a restart of the indexer, an idle connection is broken, and its name may have changed.
                if [.broken, .untrusted].contains(error.code), name != nil, .now < end {
                    state.withLock { $0.name = nil }
                } else if error.code == .peerOverloaded, .now + Self.overloadPause < end {
                    try await Task.sleep(for: Self.overloadPause * Double.random(in: 0.5...1))
                } else {
                    if isUrgent, ![.cancelled, .noIdentity].contains(error.code) {
                        state.withLock { $0.unavailableUntil = .now + Self.failurePause }
                    }
                    throw error
                }
            }
        }
    }

    private func perform(
        _ call: PeerHTTP.Call, _ name: NodeName?, limit: Int
    ) async throws(PeerError) -> (NodeName, TransferResult) {
        let handle: PeerHTTP.Handle = try http.begin()
        guard let name else {
            return try await http.perform(call, at: address, handle, sink: .collecting(limit: limit))
        }
        let endpoint: PeerEndpoint = PeerEndpoint(name: name, address: address)
        return (name, try await http.perform(call, to: endpoint, handle, sink: .collecting(limit: limit)))
    }
}
