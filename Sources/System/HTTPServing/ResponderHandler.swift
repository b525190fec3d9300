import NIOCore
import NIOHTTP1

/// Passes the requests of one connection to a responder. `RequestFlow` makes sure that they come one after the other.
///
/// All state belongs to the channel's event loop. Each request has a number, so that late results of an earlier one are
/// ignored.
final class ResponderHandler: ChannelInboundHandler {
    typealias InboundIn = HTTPServerRequestPart
    typealias OutboundOut = HTTPServerResponsePart

    private let respond: HTTPServer.Respond
    private let policy: ResponderPolicy
    /// Nil once it has exceeded the limit.
    private var body: [UInt8]?
    private var context: ChannelHandlerContext?
    /// Nil unless a request is being received.
    private var head: HTTPRequestHead?
    private var work: Task<Void, Never>?
    private var number: UInt64 = 0

    init(_ policy: ResponderPolicy, respond: @escaping HTTPServer.Respond) {
        self.policy = policy
        self.respond = respond
    }

    func handlerAdded(context: ChannelHandlerContext) { self.context = context }

    func handlerRemoved(context: ChannelHandlerContext) { end() }

    func channelInactive(context: ChannelHandlerContext) {
        end()
        context.fireChannelInactive()
    }

    func errorCaught(context: ChannelHandlerContext, error: any Error) { context.close(promise: nil) }

    private func end() {
        number += 1
        if policy.cancelsAbandonedRequests { work?.cancel() }
        work = nil
        context = nil
    }

    func channelRead(context: ChannelHandlerContext, data: NIOAny) {
        switch unwrapInboundIn(data) {
        case .head(let head):
            self.head = head
            body = []
        case .body(let part):
            guard let count: Int = body?.count else { return }
            guard count + part.readableBytes <= policy.maxBodyBytes else { return dropOversizedBody() }
            body?.append(contentsOf: part.readableBytesView)
        case .end: begin(keepsAlive: policy.keepsAlive, respond)
        }
    }

    private func dropOversizedBody() {
        body = nil
        switch policy.oversizedBody {
        case .disconnect:
            head = nil
            context?.close(promise: nil)
        case .refuse(let answer): begin(keepsAlive: false) { _ in answer }
        case .discard: break
        }
    }

    private func begin(keepsAlive: Bool, _ respond: @escaping HTTPServer.Respond) {
        guard let context, let head: HTTPRequestHead = head.take() else { return }
        assert(work == nil, "a request began before the previous response ended")
        number += 1
        let loop: any EventLoop = context.eventLoop
        let this = NIOLoopBound(self, eventLoop: loop)
        var call = ServerRequest(
            method: head.method.rawValue, target: head.uri,
            fields: head.headers.map { (name: $0.name, value: $0.value) })
        call.addresses = (context.remoteAddress?.ipAddress, context.localAddress?.ipAddress)
        call.isBodyDiscarded = body == nil
        call.body = body.take() ?? []
        let isHead: Bool = head.method == .HEAD
        let isLast: Bool = !keepsAlive || !head.isKeepAlive
        work = Task { [call, number] in
            let answer: ServerResponse = await respond(call)
            loop.execute { this.value.write(answer, isHead: isHead, isLast: isLast, number) }
            var isWhole: Bool = true
            if !isHead {
                isWhole = await answer.body.stream { buffer, isLast in
                    // It leaves with the end. Before that, the client's next request would count as sent ahead.
                    if isLast { return loop.execute { this.value.queue(buffer, number) } }
                    let promise = loop.makePromise(of: Void.self)
                    loop.execute { this.value.send(buffer, number, promise) }
                    try await promise.futureResult.get()
                }
            }
            loop.execute { [isWhole] in this.value.finish(isWhole: isWhole, isLast: isLast, number) }
        }
    }

    // MARK: - On the event loop

    private func write(_ answer: ServerResponse, isHead: Bool, isLast: Bool, _ request: UInt64) {
        guard request == number, let context else { return }
        var headers = HTTPHeaders((answer.headers + policy.headers).map { ($0.name, $0.value) })
        // The answer to HEAD has the length that the body would have.
        if !headers.contains(name: "Content-Length"), !headers.contains(name: "Transfer-Encoding") {
            headers.add(name: "Content-Length", value: String(answer.body.length))
        }
        if isLast { headers.add(name: "Connection", value: "close") }
        let status: HTTPResponseStatus =
            answer.reason.map { .custom(code: UInt(answer.status), reasonPhrase: $0) }
            ?? HTTPResponseStatus(statusCode: answer.status)
        let head = HTTPResponseHead(version: .http1_1, status: status, headers: headers)
        context.write(wrapOutboundOut(.head(head)), promise: nil)
        if !isHead, case .bytes(let bytes) = answer.body, !bytes.isEmpty {
            let buffer = context.channel.allocator.buffer(bytes: bytes)
            context.write(wrapOutboundOut(.body(.byteBuffer(buffer))), promise: nil)
        }
    }

    private func queue(_ buffer: ByteBuffer, _ request: UInt64) {
        if request == number { context?.write(wrapOutboundOut(.body(.byteBuffer(buffer))), promise: nil) }
    }

    private func send(_ buffer: ByteBuffer, _ request: UInt64, _ promise: EventLoopPromise<Void>) {
        guard request == number, let context else { return promise.fail(ChannelError.ioOnClosedChannel) }
        context.writeAndFlush(wrapOutboundOut(.body(.byteBuffer(buffer))), promise: promise)
    }

    private func finish(isWhole: Bool, isLast: Bool, _ request: UInt64) {
        guard request == number, let context else { return }
        work = nil
        guard isWhole else { return context.close(promise: nil) }
        let promise = context.eventLoop.makePromise(of: Void.self)
        if isLast {
            let channel = context.channel
            promise.futureResult.whenComplete { _ in channel.close(promise: nil) }
        }
        context.writeAndFlush(wrapOutboundOut(.end(nil)), promise: promise)
    }
}

extension ServerResponse.Body {
    /// Sends the body. Each piece is sent once the client has taken the one before. Returns false when the body did not
    /// come to its end.
    fileprivate func stream(to send: (ByteBuffer, _ isLast: Bool) async throws -> Void) async -> Bool {
        // The bytes were sent with the head.
        guard case .stream(let body, let length) = self else { return true }
        var left = length
        while left > 0 {
            guard let piece = await body.next(), piece.readableBytes > 0, UInt64(piece.readableBytes) <= left else {
                return false
            }
            left -= UInt64(piece.readableBytes)
            do { try await send(piece, left == 0) } catch { return false }
        }
        return true
    }
}
