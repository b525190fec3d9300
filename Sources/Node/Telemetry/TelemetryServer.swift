import HTTPServing
import NIOCore
import Synchronization

/// Serves `/metrics`, `/livez` and `/readyz` over plain HTTP/1.1 for a node's own scraper and kubelet.
///
/// `/livez` answers 200 as long as an event loop turns. A restart never helps a blocked reader, so nothing else may
/// make liveness fail (docs/operate/monitoring.md, "Probes"). `/readyz` answers 503 with the reason while the node cannot
/// mount.
package enum TelemetryServer {
    /// Whether new mounts would work.
    package enum Readiness: Equatable, Sendable {
        case ready
        case notReady(reason: String)
    }

    /// Answers a further path, given the query. It is called on an event loop.
    package typealias Page = @Sendable (_ query: Substring) -> (status: Int, text: String)

    /// Connections at once: a few scrapers and probes.
    static let maxConnections = 64
    /// Bytes that the kernel keeps for a client. 64 clients that read nothing hold 16 MiB (twice this value,
    /// socket(7)).
    private static let sendBuffer = 128 << 10

    /// Binds and serves until the server is stopped; see `HTTPServer.start`. `readiness` is called on an event loop, too.
    package static func start(
        host: String, port: Int, group: any EventLoopGroup, registry: MetricsRegistry,
        onLoss: @escaping @Sendable (ServerConnections.Loss) -> Void = { _ in },
        onShortage: @escaping @Sendable () -> Void = {}, pages: [String: Page] = [:],
        readiness: @escaping @Sendable () -> Readiness
    ) async throws -> HTTPServer {
        var policy = ResponderPolicy(maxConnections: maxConnections, idle: .seconds(30), stall: .seconds(10))
        policy.sendBuffer = sendBuffer
        return try await HTTPServer.start(
            host: host, port: port, group: group, policy: policy, onLoss: onLoss, onShortage: onShortage,
            dispatcher: TelemetryPages(metrics: MetricsPage(registry), pages: pages, readiness: readiness))
    }
}

/// The page of all metrics. It is made at most 20 times per second, independent of the number of requests. Thread-safe.
private final class MetricsPage: Sendable {
    private static let maxAge = TimeAmount.milliseconds(50)

    private let registry: MetricsRegistry
    private let last = Mutex<(text: ByteBuffer, made: NIODeadline)?>(nil)

    init(_ registry: MetricsRegistry) { self.registry = registry }

    var text: ByteBuffer {
        last.withLock { last in
            if let last, NIODeadline.now() - last.made < Self.maxAge { return last.text }
            let text = ByteBuffer(string: registry.exposition())
            last = (text, .now())
            return text
        }
    }
}

/// Answers on the event loop, so that busy tasks cannot fail a probe.
private struct TelemetryPages: RequestDispatcher {
    let metrics: MetricsPage
    let pages: [String: TelemetryServer.Page]
    let readiness: @Sendable () -> TelemetryServer.Readiness

    func dispatch(_ request: ServerRequest) -> DispatchedResponse {
        guard request.method == "GET" || request.method == "HEAD" else { return plain(405, "only GET and HEAD\n") }
        let path = request.target.prefix { $0 != "?" }
        if let (status, text) = pages[String(path)]?(request.target[path.endIndex...].dropFirst()) {
            return plain(status, text)
        }
        switch path {
        case "/metrics": return response(200, type: MetricsRegistry.contentType, .shared(metrics.text))
        case "/livez": return plain(200, "ok\n")
        case "/readyz":
            switch readiness() {
            case .ready: return plain(200, "ok\n")
            case .notReady(let reason): return plain(503, "not ready: \(reason)\n")
            }
        default: return plain(404, "not found; there are /metrics, /livez and /readyz\n")
        }
    }

    private func plain(_ status: Int, _ text: String) -> DispatchedResponse {
        response(status, type: "text/plain; charset=utf-8", .bytes(Array(text.utf8)))
    }

    private func response(_ status: Int, type: String, _ body: ServerResponse.Body) -> DispatchedResponse {
        .ready(ServerResponse(status, headers: [("content-type", type)], body: body))
    }
}
