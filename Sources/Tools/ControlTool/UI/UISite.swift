import CWebPage
import ControlAPI
import Glibc
import HTTPServing
import NIOCore
import NIOHTTP1
import Synchronization

/// Serves the page's files, and answers its queries from the agent. Thread-safe.
final class UISite: Sendable {
    fileprivate struct Response: Sendable {
        var status: Int = 200
        var type: String = "application/json"
        let body: [UInt8]

        static func failure(_ status: Int, _ message: String, hint: String = "") -> Response {
            Response(status: status, body: (try? ControlJSON.encode(["message": message, "hint": hint])) ?? [])
        }
    }

    /// A browser opens six.
    private static let maxConnections: Int = 64
    private static let maxTraces: Int = 64
    private static let mediaTypes: [Substring: String] = [
        "html": "text/html", "css": "text/css", "js": "text/javascript", "svg": "image/svg+xml",
    ]

    private let access: UIAccess
    private let client: ControlClient
    private let lastUse: Mutex<ContinuousClock.Instant> = Mutex(.now)

    init(token: String, client: ControlClient) {
        access = UIAccess(token: token)
        self.client = client
    }

    /// Time since the last request with the token, so that other users cannot keep the command running.
    var idleTime: Duration { ContinuousClock.now - lastUse.withLock { $0 } }

    func listen(on port: UInt16) async throws -> HTTPServer {
        do {
            return try await HTTPServer.start(
                host: "127.0.0.1", port: Int(port), group: EventLoops.control, maxConnections: Self.maxConnections,
                limits: RequestFlowLimits(idle: .seconds(30), stall: .seconds(30)), onLoss: { _ in }, onShortage: {},
                makeHandler: { UIHandler(site: self) })
        } catch {
            let reason: String = (error as? IOError).map { String(cString: strerror($0.errnoCode)) } ?? "\(error)"
            throw ToolError(
                "system", "cannot listen on 127.0.0.1:\(port): \(reason)",
                hint: "choose another port with --port; 0 picks a free one")
        }
    }

    fileprivate func respond(to request: HTTPRequestHead) async -> Response {
        let decision: UIAccess.Decision = access.decide(
            method: request.method.rawValue, target: request.uri, host: request.headers.first(name: "host") ?? "",
            authorization: request.headers.first(name: "authorization") ?? "")
        switch decision {
        case .refuse(let status, let reason): return .failure(status, reason)
        case .file(let name):
            guard let text: UnsafePointer<CChar> = chunkd_page_file(name),
                let type: String = Self.mediaTypes[name.split(separator: ".").last ?? ""]
            else { return .failure(404, "not found") }
            return Response(type: type + "; charset=utf-8", body: Array(String(cString: text).utf8))
        case .query(let query):
            lastUse.withLock { $0 = .now }
            do throws(ControlError) { return Response(body: try await answer(query)) } catch {
                guard error.code == .notFound else { return .failure(502, error.message, hint: error.hint) }
                return .failure(502, "chunkd is too old for the cluster view", hint: "upgrade and restart it")
            }
        }
    }

    private func answer(_ query: UIAccess.Query) async throws(ControlError) -> [UInt8] {
        switch query {
        case .cluster: return try ControlJSON.encode(try await client.cluster())
        case .residency: return try ControlJSON.encode(try await client.residency())
        case .faults: return try ControlJSON.encode(try await client.faults())
        case .events: return try ControlJSON.encode(try await client.events(EventsRequest()))
        case .spans: return try ControlJSON.encode(try await client.spans(SpansRequest(slowest: Self.maxTraces)))
        }
    }
}

/// Answers the requests of one connection. `RequestFlow` passes them on one at a time.
private final class UIHandler: ChannelInboundHandler {
    typealias InboundIn = HTTPServerRequestPart

    /// With Trusted Types and no policy, the browser refuses to parse any string as HTML or script.
    private static let policy: String = """
        default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; base-uri 'none'; \
        form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'
        """

    private let site: UISite
    private var request: HTTPRequestHead?

    init(site: UISite) { self.site = site }

    func channelRead(context: ChannelHandlerContext, data: NIOAny) {
        switch unwrapInboundIn(data) {
        case .head(let head): request = head
        case .body: break
        case .end:
            guard let head: HTTPRequestHead = request.take() else { return }
            let channel: any Channel = context.channel
            Task { [site] in UIHandler.send(await site.respond(to: head), for: head, on: channel) }
        }
    }

    func errorCaught(context: ChannelHandlerContext, error: any Error) { context.close(promise: nil) }

    private static func send(_ response: UISite.Response, for request: HTTPRequestHead, on channel: any Channel) {
        var headers: HTTPHeaders = [
            "content-type": response.type, "content-length": "\(response.body.count)", "cache-control": "no-store",
            "content-security-policy": policy, "x-content-type-options": "nosniff", "referrer-policy": "no-referrer",
            "cross-origin-resource-policy": "same-origin", "allow": "GET",
        ]
        if response.status == 401 { headers.add(name: "www-authenticate", value: "Bearer") }
        if !request.isKeepAlive { headers.add(name: "connection", value: "close") }
        let head: HTTPResponseHead = HTTPResponseHead(
            version: .http1_1, status: HTTPResponseStatus(statusCode: response.status), headers: headers)
        let body: ByteBuffer = ByteBuffer(bytes: request.method == .HEAD ? [] : response.body)
        channel.eventLoop.execute {
            let pipeline: ChannelPipeline.SynchronousOperations = channel.pipeline.syncOperations
            let done: EventLoopPromise<Void> = channel.eventLoop.makePromise()
            if !request.isKeepAlive { done.futureResult.whenComplete { _ in channel.close(promise: nil) } }
            pipeline.write(NIOAny(HTTPServerResponsePart.head(head)), promise: nil)
            pipeline.write(NIOAny(HTTPServerResponsePart.body(.byteBuffer(body))), promise: nil)
            pipeline.writeAndFlush(NIOAny(HTTPServerResponsePart.end(nil)), promise: done)
        }
    }
}
