import Glibc
import NIOCore
import NIOHTTP1

/// Passes the requests of one connection to a dispatcher. `RequestFlow` makes sure that they come one after the other.
///
/// All state belongs to the channel's event loop. Each request has a number, so that late results of an earlier one are
/// ignored.
final class ResponderHandler: ChannelInboundHandler {
    typealias InboundIn = HTTPServerRequestPart
    typealias OutboundOut = HTTPServerResponsePart

    private let dispatcher: any RequestDispatcher
    private let policy: ResponderPolicy
    /// Nil once it has exceeded the limit.
    private var body: [UInt8]?
    private var context: ChannelHandlerContext?
    /// Nil unless a request is being received.
    private var head: HTTPRequestHead?
    private var work: Task<Void, Never>?
    private var number: UInt64 = 0
    private var resetsOnClose = false

    init(_ policy: ResponderPolicy, _ dispatcher: any RequestDispatcher) {
        self.policy = policy
        self.dispatcher = dispatcher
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
        case .end: begin(keepsAlive: policy.keepsAlive, dispatcher.dispatch)
        }
    }

    private func dropOversizedBody() {
        body = nil
        switch policy.oversizedBody {
        case .disconnect:
            head = nil
            context?.close(promise: nil)
        case .refuse(let answer): begin(keepsAlive: false) { _ in .ready(answer) }
        case .discard: break
        }
    }

    private func begin(keepsAlive: Bool, _ dispatch: (ServerRequest) -> DispatchedResponse) {
        guard let context, let head: HTTPRequestHead = head.take() else { return }
        assert(work == nil, "a request began before the previous response ended")
        number += 1
        var call = ServerRequest(
            method: head.method.rawValue, target: head.uri,
            fields: head.headers.map { (name: $0.name, value: $0.value) })
        call.addresses = (context.remoteAddress?.ipAddress, context.localAddress?.ipAddress)
        call.isBodyDiscarded = body == nil
        call.body = body.take() ?? []
        let isHead: Bool = head.method == .HEAD
        let isLast: Bool = !keepsAlive || !head.isKeepAlive
        switch dispatch(call) {
        case .ready(let answer): complete(answer, isHead: isHead, isLast: isLast || answer.closesConnection, number)
        case .pending(let respond): start(respond, isHead: isHead, isLast: isLast, on: context.eventLoop)
        }
    }

    private func start(
        _ respond: @escaping @Sendable () async -> ServerResponse, isHead: Bool, isLast: Bool, on loop: any EventLoop
    ) {
        let this = NIOLoopBound(self, eventLoop: loop)
        work = Task { [number] in
            let answer: ServerResponse = await respond()
            let closes: Bool = isLast || answer.closesConnection
            guard !isHead, case .stream(let body, let length) = answer.body else {
                return loop.execute { this.value.complete(answer, isHead: isHead, isLast: closes, number) }
            }
            loop.execute { this.value.write(answer, isHead: false, isLast: closes, number) }
            let isWhole: Bool = await body.send(length: length) { buffer, isLast in
                // It leaves with the end. Before that, the client's next request would count as sent ahead.
                if isLast { return loop.execute { this.value.queue(buffer, number) } }
                let promise = loop.makePromise(of: Void.self)
                loop.execute { this.value.send(buffer, number, promise) }
                try await promise.futureResult.get()
            }
            loop.execute { this.value.finish(isWhole: isWhole, isLast: closes, number) }
        }
    }

    // MARK: - On the event loop

    /// Writes and flushes in one step, since a connection with unsent bytes may lose its slot to a newcomer.
    private func complete(_ answer: ServerResponse, isHead: Bool, isLast: Bool, _ request: UInt64) {
        write(answer, isHead: isHead, isLast: isLast, request)
        finish(isWhole: true, isLast: isLast, request)
    }

    private func write(_ answer: ServerResponse, isHead: Bool, isLast: Bool, _ request: UInt64) {
        guard request == number, let context else { return }
        var headers = HTTPHeaders((answer.headers + policy.headers).map { ($0.name, $0.value) })
        // The answer to HEAD has the length that the body would have. Without one, NIO's encoder sends chunks.
        if let length = answer.body.length, !headers.contains(name: "Content-Length"),
            !headers.contains(name: "Transfer-Encoding")
        {
            headers.add(name: "Content-Length", value: String(length))
        }
        if isLast { headers.add(name: "Connection", value: "close") }
        let status: HTTPResponseStatus =
            answer.reason.map { .custom(code: UInt(answer.status), reasonPhrase: $0) }
            ?? HTTPResponseStatus(statusCode: answer.status)
        let head = HTTPResponseHead(version: .http1_1, status: status, headers: headers)
        context.write(wrapOutboundOut(.head(head)), promise: nil)
        guard !isHead else { return }
        switch answer.body {
        case .bytes(let bytes): if !bytes.isEmpty { queue(context.channel.allocator.buffer(bytes: bytes), request) }
        case .shared(let buffer): queue(buffer, request)
        case .stream(_, let length):
            setResetsOnClose(answer.resetsIfCut)
            if length == nil { context.flush() }
        }
    }

    /// A reset discards unsent bytes, so this is turned off before a complete response can be closed.
    private func setResetsOnClose(_ resets: Bool) {
        guard exchange(&resetsOnClose, with: resets) != resets else { return }
        _ = (context?.channel as? any SocketOptionProvider)?.setSoLinger(linger(l_onoff: resets ? 1 : 0, l_linger: 0))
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
        setResetsOnClose(false)
        let promise = context.eventLoop.makePromise(of: Void.self)
        if isLast {
            let channel = context.channel
            promise.futureResult.whenComplete { _ in channel.close(promise: nil) }
        }
        context.writeAndFlush(wrapOutboundOut(.end(nil)), promise: promise)
    }
}

extension StreamedBody {
    /// Sends the body. Each piece is sent once the client has taken the one before. Returns false when the body did not
    /// come to its end.
    fileprivate func send(length: UInt64?, with write: (ByteBuffer, _ isLast: Bool) async throws -> Void) async -> Bool
    {
        var left: UInt64 = length ?? .max
        while left > 0 {
            guard let piece = await next() else { return length == nil }
            guard piece.readableBytes > 0, UInt64(piece.readableBytes) <= left else { return false }
            left -= UInt64(piece.readableBytes)
            do { try await write(piece, left == 0) } catch { return false }
        }
        return true
    }
}
