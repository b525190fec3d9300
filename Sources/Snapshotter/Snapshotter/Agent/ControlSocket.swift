internal import FoundationEssentials
internal import NIOCore
internal import NIOHTTP1
internal import NIOPosix

/// Sends requests to chunkd's control socket, one per connection, and limits the size and duration of responses.
struct ControlSocket: Sendable {
    struct Response {
        let status: UInt
        var body: [UInt8] = []
    }

    enum Failure: String, Error, CustomStringConvertible {
        case busy = "too many requests"
        case closed = "closed the connection without responding"
        case invalid = "invalid response"
        case timedOut = "timed out"

        var description: String { rawValue }
    }

    typealias Observer = @Sendable (ByteBuffer) -> Void

    let path: String
    /// An hour's pull sends 180 progress lines of 120 bytes.
    var maxResponseBytes: Int = 64 << 10
    /// Time to wait for a chunkd that does not listen. A restart takes about a second.
    var connectLimit: TimeAmount = .seconds(3)
    /// Time for which chunkd may send nothing. A bootstrap over a slow link takes longest.
    var silenceLimit: TimeAmount = .seconds(120)
    /// With this, all requests before the first connection share one `connectLimit`.
    var firstContact: FirstContact?

    /// Throws a `Failure`, the error of connecting, or `CancellationError`. `onBody` sees the body as it arrives.
    func post(
        _ value: some Encodable, to uri: String, until deadline: NIODeadline, onBody: @escaping Observer = { _ in }
    ) async throws -> Response {
        let body: ByteBuffer = ByteBuffer(bytes: try JSONEncoder().encode(value))
        let headers: HTTPHeaders = [
            "host": "chunkd", "content-type": "application/json", "content-length": "\(body.readableBytes)",
        ]
        let head: HTTPRequestHead = HTTPRequestHead(version: .http1_1, method: .POST, uri: uri, headers: headers)
        let channel: any Channel = try await connect()
        defer { channel.close(promise: nil) }
        let (responses, continuation) = AsyncThrowingStream.makeStream(of: Response.self)
        try await channel.eventLoop.submit {
            guard channel.isActive else { throw Failure.closed }
            let pipeline: ChannelPipeline.SynchronousOperations = channel.pipeline.syncOperations
            try pipeline.addHandlers(IdleStateHandler(readTimeout: silenceLimit), SizeLimit(maxResponseBytes))
            try pipeline.addHTTPClientHandlers()
            try pipeline.addHandler(Reader(continuation, onBody))
            channel.write(HTTPClientRequestPart.head(head), promise: nil)
            channel.write(HTTPClientRequestPart.body(.byteBuffer(body)), promise: nil)
            channel.writeAndFlush(HTTPClientRequestPart.end(nil), promise: nil)
        }.get()
        let timer: Scheduled<Void> = channel.eventLoop.scheduleTask(deadline: deadline) {
            continuation.finish(throwing: Failure.timedOut)
        }
        defer { timer.cancel() }
        guard let response = try await responses.first(where: { _ in true }) else { throw CancellationError() }
        guard response.status != 429 else { throw Failure.busy }
        return response
    }

    private func connect() async throws -> any Channel {
        let end: NIODeadline = (firstContact?.awaitedSince ?? .now()) + connectLimit
        while true {
            try Task.checkCancellation()
            do {
                let channel = try await ClientBootstrap(group: RPCServer.threads).connect(unixDomainSocketPath: path)
                    .get()
                firstContact?.note()
                return channel
            } catch  where .now() < end { try await Task.sleep(for: .milliseconds(50)) }
        }
    }

    /// Counts bytes before they are decoded, since the decoder does not limit every part of a response.
    private final class SizeLimit: ChannelInboundHandler {
        typealias InboundIn = ByteBuffer
        private var remaining: Int

        init(_ limit: Int) { remaining = limit }

        func channelRead(context: ChannelHandlerContext, data: NIOAny) {
            remaining -= unwrapInboundIn(data).readableBytes
            if remaining < 0 {
                context.fireErrorCaught(Failure.invalid)
            } else {
                context.fireChannelRead(data)
            }
        }
    }

    /// Reports the response, or the first failure.
    private final class Reader: ChannelInboundHandler {
        typealias InboundIn = HTTPClientResponsePart
        private let result: AsyncThrowingStream<Response, any Error>.Continuation
        private let onBody: Observer
        private var response: Response?

        init(_ result: AsyncThrowingStream<Response, any Error>.Continuation, _ onBody: @escaping Observer) {
            self.result = result
            self.onBody = onBody
        }

        func channelRead(context: ChannelHandlerContext, data: NIOAny) {
            switch unwrapInboundIn(data) {
            case .head(let head): response = Response(status: head.status.code)
            case .body(let part):
                response?.body += part.readableBytesView
                onBody(part)
            case .end: if let response { result.yield(response) }
            }
        }

        func errorCaught(context: ChannelHandlerContext, error: any Error) {
            let isCutOff: Bool = error is IOError || (response != nil && error as? HTTPParserError == .invalidEOFState)
            result.finish(throwing: isCutOff ? Failure.closed : Failure.invalid)
        }

        func channelInactive(context: ChannelHandlerContext) { result.finish(throwing: Failure.closed) }

        func userInboundEventTriggered(context: ChannelHandlerContext, event: Any) {
            if event is IdleStateHandler.IdleStateEvent { result.finish(throwing: Failure.timedOut) }
        }
    }
}
