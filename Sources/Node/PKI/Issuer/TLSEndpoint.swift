import HTTPServing
import NIOCore
import NIOHTTP1
import NIOSSL

/// An HTTPS server that answers one small request per connection.
enum TLSEndpoint {
    struct Request: Sendable {
        let head: HTTPRequestHead
        let body: [UInt8]
    }

    struct Response: Sendable {
        let status: HTTPResponseStatus
        let text: String
    }

    /// Open connections, handshakes included: 1,024 × about 64 KiB = 64 MiB at most.
    static let maxConnections: Int = 1024

    /// TLS 1.3 without client certificates.
    static func context(certificate: String, key: String) throws(IssuerError) -> NIOSSLContext {
        do {
            var configuration: TLSConfiguration = .makeServerConfiguration(
                certificateChain: try NIOSSLCertificate.fromPEMBytes(Array(certificate.utf8)).map { .certificate($0) },
                privateKey: .privateKey(try NIOSSLPrivateKey(bytes: Array(key.utf8), format: .pem)))
            configuration.minimumTLSVersion = .tlsv13
            configuration.trustRoots = .certificates([])
            configuration.shutdownTimeout = .seconds(1)
            return try NIOSSLContext(configuration: configuration)
        } catch { throw IssuerError(.unavailable, "cannot set up TLS: \(error)") }
    }

    /// Connections are closed at once while `context` returns nil. `respond` must bound its own time.
    static func start(
        host: String, port: Int, group: any EventLoopGroup, context: @escaping @Sendable () -> NIOSSLContext?,
        onLoss: @escaping @Sendable (ServerConnections.Loss) -> Void = { _ in },
        respond: @escaping @Sendable (Request) async -> Response
    ) async throws -> HTTPServer {
        // The idle time covers the handshake.
        var limits: RequestFlowLimits = RequestFlowLimits(idle: .seconds(10), stall: .seconds(5))
        limits.takesBodies = true
        return try await HTTPServer.start(
            host: host, port: port, group: group, maxConnections: maxConnections, limits: limits, onLoss: onLoss,
            onShortage: {},
            prepare: { channel in
                guard let context: NIOSSLContext = context() else { throw ChannelError.eof }
                try channel.pipeline.syncOperations.addHandler(NIOSSLServerHandler(context: context))
            }, makeHandler: { Connection(respond: respond) })
    }

    private final class Connection: ChannelInboundHandler {
        typealias InboundIn = HTTPServerRequestPart

        private let respond: @Sendable (Request) async -> Response
        /// Nil unless a request is being received.
        private var head: HTTPRequestHead?
        private var body: [UInt8] = []

        init(respond: @escaping @Sendable (Request) async -> Response) { self.respond = respond }

        func channelRead(context: ChannelHandlerContext, data: NIOAny) {
            let channel: any Channel = context.channel
            switch unwrapInboundIn(data) {
            case .head(let head): self.head = head
            case .body(let bytes):
                guard head != nil else { return }
                guard body.count + bytes.readableBytes <= IssuerProtocol.maxRequestBytes else {
                    head = nil
                    return Self.send(Response(status: .payloadTooLarge, text: "the body is too large\n"), on: channel)
                }
                body += bytes.readableBytesView
            case .end:
                guard let head else { return }
                self.head = nil
                let request: Request = Request(head: head, body: body)
                let respond: @Sendable (Request) async -> Response = self.respond
                Task.detached { Connection.send(await respond(request), on: channel) }
            }
        }

        func errorCaught(context: ChannelHandlerContext, error: any Error) { context.close(promise: nil) }

        private static func send(_ response: Response, on channel: any Channel) {
            let headers: HTTPHeaders = [
                "content-type": "text/plain", "content-length": "\(response.text.utf8.count)", "connection": "close",
            ]
            let head: HTTPResponseHead = HTTPResponseHead(version: .http1_1, status: response.status, headers: headers)
            channel.eventLoop.execute {
                let pipeline: ChannelPipeline.SynchronousOperations = channel.pipeline.syncOperations
                let done: EventLoopPromise<Void> = channel.eventLoop.makePromise()
                done.futureResult.whenComplete { _ in channel.close(promise: nil) }
                let body: IOData = .byteBuffer(ByteBuffer(string: response.text))
                pipeline.write(NIOAny(HTTPServerResponsePart.head(head)), promise: nil)
                pipeline.write(NIOAny(HTTPServerResponsePart.body(body)), promise: nil)
                pipeline.writeAndFlush(NIOAny(HTTPServerResponsePart.end(nil)), promise: done)
            }
        }
    }
}
