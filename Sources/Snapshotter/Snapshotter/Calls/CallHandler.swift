internal import ChunkCore
internal import Containerd
internal import NIOCore
internal import NIOHTTP1

/// Answers one gRPC call, which is a stream of an HTTP/2 connection. Requests are one message.
final class CallHandler: ChannelInboundHandler {
    typealias InboundIn = HTTPServerRequestPart
    typealias OutboundOut = HTTPServerResponsePart
    /// Returns the messages of the answer to a request. The path names the method.
    typealias Answer = @Sendable (_ path: String, _ request: ByteBuffer) async -> Result<ByteBuffer, RPCError>

    /// containerd's labels are at most 4 KiB each, and there are a few of them.
    static let maxRequest = 4 << 20

    private let answer: Answer
    private let executor: any TaskExecutor
    private let process: Int32
    private var containerd: ContainerdCaller?
    private var path = ""
    private var request = ByteBuffer()
    private var isTooLong = false

    /// - Parameter process: the client's process ID.
    init(_ executor: any TaskExecutor, process: Int32, _ answer: @escaping Answer) {
        self.process = process
        self.executor = executor
        self.answer = answer
    }

    func channelRead(context: ChannelHandlerContext, data: NIOAny) {
        switch unwrapInboundIn(data) {
        case .head(let head):
            path = head.uri
            containerd = head.headers.first(name: "containerd-namespace").map {
                ContainerdCaller(process: process, namespace: $0, lease: head.headers.first(name: "containerd-lease"))
            }
        case .body(var part):
            isTooLong = isTooLong || request.readableBytes + part.readableBytes > Self.maxRequest
            if isTooLong { request = ByteBuffer() } else { request.writeBuffer(&part) }
        case .end: reply(on: context.channel)
        }
    }

    /// Closes the call of a client that gave it up. Work that was begun for it is finished.
    func errorCaught(context: ChannelHandlerContext, error: any Error) { context.close(promise: nil) }

    private func reply(on channel: any Channel) {
        guard !isTooLong else {
            let error = RPCError(.resourceExhausted, "a request is longer than \(Self.maxRequest) bytes")
            return Self.write(.failure(error), to: channel)
        }
        Task(executorPreference: executor) { [answer, path, request, containerd] in
            await Caller.$departure.withValue(channel.closeFuture) {
                await Caller.$containerd.withValue(containerd) {
                    CallHandler.write(await answer(path, request), to: channel)
                }
            }
        }
    }

    private static func write(_ result: Result<ByteBuffer, RPCError>, to channel: any Channel) {
        let head = HTTPResponseHead(version: .http2, status: .ok, headers: ["content-type": "application/grpc"])
        channel.write(HTTPServerResponsePart.head(head), promise: nil)
        var trailers: HTTPHeaders = ["grpc-status": "0"]
        switch result {
        case .success(let messages): channel.write(HTTPServerResponsePart.body(.byteBuffer(messages)), promise: nil)
        case .failure(let error):
            trailers = ["grpc-status": "\(error.code.rawValue)", "grpc-message": encoded(error.message)]
        }
        channel.writeAndFlush(HTTPServerResponsePart.end(trailers), promise: nil)
    }

    /// Encodes a message. Printable ASCII except `%` stays as it is; other bytes become `%XX`.
    static func encoded(_ message: String) -> String {
        PercentEncoding.encode(message) { (0x20...0x7E).contains($0) && $0 != UInt8(ascii: "%") }
    }
}
