internal import Foundation
package import NIOCore
internal import NIOHTTP1
internal import NIOHTTP2
internal import NIOPosix
package import SwiftProtobuf

/// Makes gRPC calls on a unix socket. Each has its own connection, so that the server may be restarted between any two.
package struct RPCClient: Sendable {
    /// Limit of an answer, in bytes. The longest lists a node's containers, each with a specification of about 20 KiB.
    package static let maxAnswer = 128 << 20

    /// Sent with every call.
    package var metadata: [String: String] = [:]

    private let socket: String
    var timeout: TimeAmount

    package init(socket: String, timeout: TimeAmount = .seconds(120)) {
        self.socket = socket
        self.timeout = timeout
    }

    /// Calls a method, and returns the only message of its answer.
    package func call<Reply: Message>(_ path: String, _ request: some Message) async throws -> Reply {
        let replies: [Reply] = try await stream(path, request)
        guard replies.count == 1 else { throw RPCError(.unknown, "\(path): \(replies.count) answers") }
        return replies[0]
    }

    /// Calls a method, and returns all messages of its answer.
    package func stream<Reply: Message>(
        _ path: String, _ request: some Message, limit: Int = maxAnswer
    ) async throws -> [Reply] {
        var body = ByteBuffer()
        try CallMessages.write(request, to: &body)
        return try CallMessages.read(try await exchange(path, body, limit: limit), as: Reply.self)
    }

    /// Sends the bytes of a request, and returns those of the answer.
    package func exchange(_ path: String, _ body: ByteBuffer, limit: Int = maxAnswer) async throws -> ByteBuffer {
        var rest: ByteBuffer? = body
        return try await exchange(path, limit: limit) { rest.take() }
    }

    /// The same for a request of any length. `next` is called when its last bytes were sent, until it returns nil.
    func exchange(
        _ path: String, limit: Int = maxAnswer, next: () async throws -> ByteBuffer?
    ) async throws -> ByteBuffer {
        let connection: any Channel
        let calls: NIOHTTP2Handler.StreamMultiplexer
        do {
            (connection, calls) = try await ClientBootstrap(group: MultiThreadedEventLoopGroup.singleton)
                .connect(unixDomainSocketPath: socket) { channel in
                    channel.configureHTTP2Pipeline(
                        mode: .client, connectionConfiguration: .init(), streamConfiguration: .init()
                    ) { $0.close() }.map { (channel, $0) }
                }
        } catch { throw RPCError(.unavailable, "\(socket): \(error)") }
        defer { connection.close(promise: nil) }
        let answer = connection.eventLoop.makePromise(of: ByteBuffer.self)
        connection.closeFuture.whenComplete { _ in answer.fail(RPCError(.unavailable, "the connection was closed")) }
        let deadline = connection.eventLoop.scheduleTask(in: timeout) {
            answer.fail(RPCError(.deadlineExceeded, "\(path) has not ended in time"))
        }
        defer { deadline.cancel() }
        var headers: HTTPHeaders = ["host": "localhost", "content-type": "application/grpc", "te": "trailers"]
        for (name, value) in metadata { headers.add(name: name, value: value) }
        let head = HTTPRequestHead(version: .http2, method: .POST, uri: path, headers: headers)
        // This ends a write that waits for the server.
        answer.futureResult.whenFailure { _ in connection.close(promise: nil) }
        let opening = calls.createStreamChannel { call in
            call.eventLoop.makeCompletedFuture {
                try call.pipeline.syncOperations.addHandlers(
                    HTTP2FramePayloadToHTTP1ClientCodec(httpProtocol: .http), AnswerHandler(answer, limit: limit))
            }
        }
        guard let call = try? await opening.get() else {
            answer.fail(RPCError(.unavailable, "the connection was closed"))
            return try await answer.futureResult.get()
        }
        call.write(HTTPClientRequestPart.head(head), promise: nil)
        while let body = try await next() {
            // If the server has ended the call, its answer says why.
            do { try await call.writeAndFlush(HTTPClientRequestPart.body(.byteBuffer(body))).get() } catch { break }
        }
        call.writeAndFlush(HTTPClientRequestPart.end(nil), promise: nil)
        return try await answer.futureResult.get()
    }
}

/// Collects the answer to one call.
private final class AnswerHandler: ChannelInboundHandler {
    typealias InboundIn = HTTPClientResponsePart

    private let answer: EventLoopPromise<ByteBuffer>
    private let limit: Int
    private var messages = ByteBuffer()
    /// An answer without messages has its status here.
    private var headers = HTTPHeaders()

    init(_ answer: EventLoopPromise<ByteBuffer>, limit: Int) {
        self.answer = answer
        self.limit = limit
    }

    func channelRead(context: ChannelHandlerContext, data: NIOAny) {
        switch unwrapInboundIn(data) {
        case .head(let head): headers = head.headers
        case .body(var part):
            guard messages.readableBytes + part.readableBytes <= limit else {
                answer.fail(RPCError(.resourceExhausted, "an answer of more than \(limit) bytes"))
                return context.close(promise: nil)
            }
            messages.writeBuffer(&part)
        case .end(let trailers):
            let headers = trailers ?? headers
            guard let status = headers.first(name: "grpc-status").flatMap({ Int($0) }) else {
                return answer.fail(RPCError(.unknown, "an answer without a status: \(headers)"))
            }
            guard status != 0 else { return answer.succeed(messages) }
            let message = headers.first(name: "grpc-message") ?? ""
            answer.fail(RPCError(.init(rawValue: status) ?? .unknown, message.removingPercentEncoding ?? message))
        }
    }

    func errorCaught(context: ChannelHandlerContext, error: any Error) {
        answer.fail(RPCError(.unavailable, "\(error)"))
        context.close(promise: nil)
    }
}
