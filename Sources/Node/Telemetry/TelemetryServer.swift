import HTTPServing
import NIOCore
import NIOHTTP1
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
    private static let limits = RequestFlowLimits(idle: .seconds(30), stall: .seconds(10))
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
        let page = MetricsPage(registry)
        return try await HTTPServer.start(
            host: host, port: port, group: group, maxConnections: maxConnections, limits: limits,
            sendBuffer: sendBuffer,
            onLoss: onLoss, onShortage: onShortage
        ) { TelemetryHandler(page: page, pages: pages, readiness: readiness) }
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

/// Answers one request after the other on one connection.
private final class TelemetryHandler: ChannelInboundHandler {
    typealias InboundIn = HTTPServerRequestPart
    typealias OutboundOut = HTTPServerResponsePart

    private let page: MetricsPage
    private let pages: [String: TelemetryServer.Page]
    private let readiness: @Sendable () -> TelemetryServer.Readiness
    private var request: HTTPRequestHead?

    init(
        page: MetricsPage, pages: [String: TelemetryServer.Page],
        readiness: @escaping @Sendable () -> TelemetryServer.Readiness
    ) {
        self.page = page
        self.pages = pages
        self.readiness = readiness
    }

    func channelRead(context: ChannelHandlerContext, data: NIOAny) {
        switch unwrapInboundIn(data) {
        case .head(let head): request = head
        case .body: break
        case .end:
            guard let request else { return }
            self.request = nil
            answer(request, context: context)
        }
    }

    func errorCaught(context: ChannelHandlerContext, error: any Error) { context.close(promise: nil) }

    private func answer(_ request: HTTPRequestHead, context: ChannelHandlerContext) {
        let (status, type, body) = reply(to: request)
        var headers = HTTPHeaders([("content-type", type), ("content-length", String(body.readableBytes))])
        if !request.isKeepAlive { headers.add(name: "connection", value: "close") }
        let head = HTTPResponseHead(version: .http1_1, status: status, headers: headers)
        context.write(wrapOutboundOut(.head(head)), promise: nil)
        if request.method != .HEAD { context.write(wrapOutboundOut(.body(.byteBuffer(body))), promise: nil) }
        let done = context.eventLoop.makePromise(of: Void.self)
        let channel = context.channel
        if !request.isKeepAlive { done.futureResult.whenComplete { _ in channel.close(promise: nil) } }
        context.writeAndFlush(wrapOutboundOut(.end(nil)), promise: done)
    }

    private func reply(to request: HTTPRequestHead) -> (HTTPResponseStatus, type: String, body: ByteBuffer) {
        if request.method == .GET || request.method == .HEAD, request.uri.split(separator: "?").first == "/metrics" {
            return (.ok, MetricsRegistry.contentType, page.text)
        }
        let (status, text) = shortReply(to: request)
        return (status, "text/plain; charset=utf-8", ByteBuffer(string: text))
    }

    private func shortReply(to request: HTTPRequestHead) -> (HTTPResponseStatus, String) {
        guard request.method == .GET || request.method == .HEAD else {
            return (.methodNotAllowed, "only GET and HEAD\n")
        }
        let path = request.uri.prefix { $0 != "?" }
        if let (status, text) = pages[String(path)]?(request.uri[path.endIndex...].dropFirst()) {
            return (HTTPResponseStatus(statusCode: status), text)
        }
        switch path {
        case "/livez": return (.ok, "ok\n")
        case "/readyz":
            switch readiness() {
            case .ready: return (.ok, "ok\n")
            case .notReady(let reason): return (.serviceUnavailable, "not ready: \(reason)\n")
            }
        default: return (.notFound, "not found; there are /metrics, /livez and /readyz\n")
        }
    }
}
