import ChunkCore
import NIOCore
import NIOHTTP1
import NIOSSL
import NIOTLS

/// One connection of the peer server: its handshake, then one request after the other, each within its limits.
///
/// All state belongs to the channel's event loop. Each answer has a number, so that late callbacks of an earlier answer
/// are ignored.
final class PeerConnectionHandler: ChannelInboundHandler {
    typealias InboundIn = HTTPServerRequestPart
    typealias OutboundOut = HTTPServerResponsePart

    private enum State {
        case handshaking
        case idle
        case receiving(HTTPRequestHead, limit: Int)
        /// The request handler prepares the answer.
        case answering(Task<Void, Never>, isLast: Bool)
        case sending(Sending)
        /// The client has not taken the whole answer. The rest stays in memory, so the client must not send another
        /// request yet.
        case ending
        /// Nothing more is read or written.
        case closing
    }

    /// A body that is being sent.
    private struct Sending {
        let source: any PeerBodySource
        /// Nil for a chunked body.
        var left: UInt64?
        let isLast: Bool
        /// The source has said `wait`.
        var isWaiting = false
        /// Completes when the socket has taken the last slice.
        var lastSlice: EventLoopFuture<Void>?
    }

    private let handshake: PeerHandshake
    private let connections: PeerConnections
    private let handler: any PeerRequestHandler
    private let limits: PeerServerLimits
    /// Set before the handler is added.
    var meter: RequestMeter?

    private var state = State.handshaking
    /// The request's body so far. As a part of `state`, it would be copied whenever it grows.
    private var received: [UInt8] = []
    private var context: ChannelHandlerContext?
    private var deadline: Scheduled<Void>?
    private var number: UInt64 = 0
    private var isDraining = false
    /// The node that the connection belongs to; nil before the end of the handshake.
    private var peer: NodeName?
    private var isPumping = false
    private var deliveries = DeliveryMeter()

    init(
        handshake: PeerHandshake, connections: PeerConnections, handler: any PeerRequestHandler,
        limits: PeerServerLimits
    ) {
        self.handshake = handshake
        self.connections = connections
        self.handler = handler
        self.limits = limits
    }

    func handlerAdded(context: ChannelHandlerContext) {
        self.context = context
        meter?.onFirst = { [weak self] in self?.firstByte() }
        meter?.reset(limit: limits.headBytes)
        setDeadline(limits.handshakeTimeout)
    }

    func handlerRemoved(context: ChannelHandlerContext) { end() }

    func channelInactive(context: ChannelHandlerContext) {
        end()
        context.fireChannelInactive()
    }

    // MARK: Handshake

    func userInboundEventTriggered(context: ChannelHandlerContext, event: Any) {
        if case .handshakeCompleted(let negotiated) = event as? TLSUserEvent {
            handshakeCompleted(negotiated, context)
        }
        context.fireUserInboundEventTriggered(event)
    }

    private func handshakeCompleted(_ negotiated: String?, _ context: ChannelHandlerContext) {
        guard case .handshaking = state else { return }
        do throws(IdentityError) {
            let tls = try? context.pipeline.syncOperations.handler(type: NIOSSLServerHandler.self)
            let (peer, chain) = try handshake.complete(negotiated, tls)
            let this = NIOLoopBound(self, eventLoop: context.eventLoop)
            let loop = context.eventLoop
            try connections.enter(
                PeerConnections.Member(
                    channel: context.channel, peer: peer, chain: chain, address: handshake.address,
                    verifier: handshake.identity.verifier, drain: { loop.execute { this.value.drain() } }))
            connections.endHandshake(handshake.address)
            self.peer = peer.name
            state = .idle
            setDeadline(limits.idleTimeout)
        } catch {
            refuse(error)
        }
    }

    func errorCaught(context: ChannelHandlerContext, error: any Error) {
        switch state {
        case .handshaking:
            guard let failure = handshake.failure(error) else { return close() }
            refuse(failure)
        case .idle, .receiving:
            // A peer that closes the connection during its request has given the request up, which is no fault.
            guard let error = error as? HTTPParserError, error != .invalidEOFState else { return close() }
            refuse(IdentityError(error == .headerOverflow ? .headersTooLarge : .malformedRequest, "\(error)"))
        case .answering, .sending, .ending, .closing: close()
        }
    }

    // MARK: Requests

    private func firstByte() {
        if case .idle = state { setDeadline(limits.requestTimeout) }
    }

    func exceedsLimit() {
        switch state {
        case .handshaking, .closing: close()
        case .receiving: refuse(IdentityError(.bodyTooLarge, "request body over its limit"))
        case .idle: refuse(IdentityError(.headersTooLarge, "request head over \(limits.headBytes) bytes"))
        case .answering, .sending, .ending:
            refuse(IdentityError(.pipelined, "a request before the response to the previous one"))
        }
    }

    func channelRead(context: ChannelHandlerContext, data: NIOAny) {
        switch (unwrapInboundIn(data), state) {
        case (.head(let head), .idle): begin(head)
        case (.body(let part), .receiving(_, let limit)):
            guard received.count + part.readableBytes <= limit else {
                received = []
                return refuse(IdentityError(.bodyTooLarge, "request body over \(limit) bytes"))
            }
            received.append(contentsOf: part.readableBytesView)
        case (.end, .receiving(let head, _)): answer(head, exchange(&received, with: []))
        case (.head, .answering), (.head, .sending), (.head, .ending):
            refuse(IdentityError(.pipelined, "a request before the response to the previous one"))
        default: break
        }
    }

    private func begin(_ head: HTTPRequestHead) {
        let limit = handler.bodyLimit(method: head.method.rawValue, target: head.uri)
        // The doubled body limit leaves room for the framing of a chunked body.
        meter?.limit = limits.headBytes + limit * 2
        state = .receiving(head, limit: limit)
    }

    private func answer(_ head: HTTPRequestHead, _ body: [UInt8]) {
        guard let context, let peer else { return }
        number += 1
        let (number, loop, handler) = (number, context.eventLoop, handler)
        let this = NIOLoopBound(self, eventLoop: loop)
        let request = PeerRequest(
            peer: peer, method: head.method.rawValue, target: head.uri,
            headers: head.headers.map { (name: $0.name, value: $0.value) }, body: body,
            delivery: deliveries.sample(context.channel))
        setDeadline(limits.answerTimeout)
        connections.note(context.channel, isWaiting: false)
        let work: @Sendable () async -> Void = {
            let response = await handler.respond(to: request)
            loop.execute { this.value.respond(response, number) }
        }
        meter?.reset(limit: limits.headBytes)
        // A request without a body is only a look-up. It begins on this event loop, since two hops between threads cost
        // more than the look-up. A body has to be decoded and checked, which takes too long for an event loop.
        let task = body.isEmpty ? Task.immediate(operation: work) : Task(operation: work)
        state = .answering(task, isLast: !head.isKeepAlive)
    }

    // MARK: Answers

    private func respond(_ response: PeerResponse, _ answer: UInt64) {
        guard answer == number, case .answering(_, let asksLast) = state, let context else {
            response.body.source?.close(isComplete: false)
            return
        }
        let isLast = asksLast || isDraining
        let length: UInt64? =
            switch response.body {
            case .bytes(let bytes): UInt64(bytes.count)
            case .source(_, let length): length
            case .chunked: nil
            }
        var headers = HTTPHeaders(response.headers.map { ($0.name, $0.value) })
        // Without a length, NIO announces the chunked coding.
        if let length { headers.add(name: "Content-Length", value: String(length)) }
        if isLast { headers.add(name: "Connection", value: "close") }
        let head = HTTPResponseHead(
            version: .http1_1, status: HTTPResponseStatus(statusCode: response.status), headers: headers)
        context.write(wrapOutboundOut(.head(head)), promise: nil)
        switch response.body {
        case .bytes(let bytes):
            if !bytes.isEmpty {
                let buffer = context.channel.allocator.buffer(bytes: bytes)
                context.write(wrapOutboundOut(.body(.byteBuffer(buffer))), promise: nil)
            }
            finish(isLast: isLast, idleTimeout: response.idleTimeout)
        case .source(let source, _), .chunked(let source):
            state = .sending(Sending(source: source, left: length, isLast: isLast))
            cancelDeadline()
            pump()
        }
    }

    /// Writes slices as long as the client takes them and the source has them. Each slice is sealed and sent at once.
    /// (Measured: sealing two or four together is no cheaper, and it holds that much more memory per connection.)
    private func pump() {
        // A flush may report at once that there is room again, and call this function again. The running loop sees the
        // room.
        guard let context, !isPumping else { return }
        isPumping = true
        defer { isPumping = false }
        var slices = 0
        while case .sending(var sending) = state, !sending.isWaiting {
            guard sending.left != 0 else {
                sending.source.close(isComplete: true)
                return finish(isLast: sending.isLast, lastSlice: sending.lastSlice)
            }
            guard context.channel.isWritable else { return setDeadline(limits.writeTimeout) }
            guard slices < limits.slicesPerTurn else {
                let this = NIOLoopBound(self, eventLoop: context.eventLoop)
                let number = number
                return context.eventLoop.execute { if this.value.number == number { this.value.pump() } }
            }
            slices += 1
            switch step(sending, context) {
            case .slice(let buffer):
                guard let left: UInt64 = sending.left else {
                    writeCoded(buffer, context)
                    continue
                }
                guard UInt64(buffer.readableBytes) <= left, buffer.readableBytes > 0 else { return close() }
                sending.left = left - UInt64(buffer.readableBytes)
                let written = sending.left == 0 ? context.eventLoop.makePromise(of: Void.self) : nil
                sending.lastSlice = written?.futureResult
                state = .sending(sending)
                context.writeAndFlush(wrapOutboundOut(.body(.byteBuffer(buffer))), promise: written)
            case .wait:
                sending.isWaiting = true
                state = .sending(sending)
            case .end:
                guard sending.left == nil else { return close() }
                sending.left = 0
                state = .sending(sending)
            case .failed: return close()
            }
        }
    }

    /// Writes a slice of a chunked body past the encoder, which would code it again.
    private func writeCoded(_ slice: ByteBuffer, _ context: ChannelHandlerContext) {
        guard let encoder = try? context.pipeline.syncOperations.context(handlerType: HTTPResponseEncoder.self) else {
            return close()
        }
        encoder.writeAndFlush(NIOAny(slice), promise: nil)
    }

    private func step(_ sending: Sending, _ context: ChannelHandlerContext) -> PeerBodyStep {
        let this = NIOLoopBound(self, eventLoop: context.eventLoop)
        let (loop, number) = (context.eventLoop, number)
        return sending.source.next(context.channel.allocator) {
            loop.execute { this.value.sourceIsReady(number) }
        }
    }

    private func sourceIsReady(_ answer: UInt64) {
        guard answer == number, case .sending(var sending) = state else { return }
        sending.isWaiting = false
        state = .sending(sending)
        pump()
    }

    func channelWritabilityChanged(context: ChannelHandlerContext) {
        if case .sending = state, context.channel.isWritable {
            cancelDeadline()
            pump()
        }
        context.fireChannelWritabilityChanged()
    }

    /// `lastSlice` is set for a streamed answer of known length, and shows when the answer is sent. The empty end does not show it,
    /// since TLS reports the end as written while earlier bytes still wait.
    private func finish(isLast: Bool, lastSlice: EventLoopFuture<Void>? = nil, idleTimeout: TimeAmount? = nil) {
        guard let context else { return }
        number += 1
        state = isLast ? .closing : .ending
        setDeadline(limits.writeTimeout)
        connections.note(context.channel, isWaiting: true)
        let written = context.eventLoop.makePromise(of: Void.self)
        let taken = lastSlice ?? written.futureResult
        let channel = context.channel
        context.writeAndFlush(wrapOutboundOut(.end(nil)), promise: written)
        if isLast {
            taken.whenComplete { _ in channel.close(promise: nil) }
        } else {
            taken.assumeIsolated().whenComplete { _ in self.answerIsTaken(idleTimeout) }
        }
    }

    private func answerIsTaken(_ idleTimeout: TimeAmount?) {
        guard case .ending = state else { return }
        guard !isDraining else { return close() }
        state = .idle
        // The first bytes of the next request may have arrived already.
        setDeadline((meter?.bytes ?? 0) > 0 ? limits.requestTimeout : idleTimeout ?? limits.idleTimeout)
    }

    // MARK: Time and the end

    private func drain() {
        isDraining = true
        if case .idle = state { close() }
    }

    func refuse(_ error: IdentityError) {
        if case .closing = state { return }
        connections.refuse(error.reason, peer: peer, handshake.address, error.message)
        close()
    }

    private func setDeadline(_ time: TimeAmount) {
        cancelDeadline()
        guard let context else { return }
        let this = NIOLoopBound(self, eventLoop: context.eventLoop)
        deadline = context.eventLoop.scheduleTask(in: time) { this.value.expire() }
    }

    private func cancelDeadline() {
        deadline?.cancel()
        deadline = nil
    }

    private func expire() {
        switch state {
        case .handshaking: refuse(IdentityError(.handshakeTimeout, "handshake over \(limits.handshakeTimeout)"))
        case .receiving: refuse(IdentityError(.requestTimeout, "request over \(limits.requestTimeout)"))
        case .idle where (meter?.bytes ?? 0) > 0:
            refuse(IdentityError(.requestTimeout, "request head over \(limits.requestTimeout)"))
        case .sending, .ending: refuse(IdentityError(.slowReader, "read nothing for \(limits.writeTimeout)"))
        // An idle connection is no fault, and a late answer is this node's fault, so neither is reported as a refusal.
        case .idle, .answering, .closing: close()
        }
    }

    private func close() {
        let context = context
        end()
        context?.close(promise: nil)
    }

    private func end() {
        cancelDeadline()
        number += 1
        switch state {
        case .handshaking: connections.endHandshake(handshake.address)
        case .answering(let task, _): task.cancel()
        case .sending(let sending): sending.source.close(isComplete: false)
        case .idle, .receiving, .ending, .closing: break
        }
        state = .closing
        context = nil
    }
}
