import NIOCore
import NIOHTTP1

/// Limits of one connection of a plain HTTP server.
package struct RequestFlowLimits: Sendable {
    /// Time from the end of an answer, or from accepting the connection, to the end of the next request's head.
    package var idle: TimeAmount
    /// Time from the end of a request's head to its last byte.
    package var request = TimeAmount.seconds(10)
    /// Time within which a client must take some of the bytes that wait for it.
    package var stall: TimeAmount
    /// Whether requests may have a body. The handler limits its length.
    package var takesBodies = false
    /// Whether a client that is slow to take its answer may lose its slot to another.
    package var displacesSlowClients = true
    /// Bytes of all header fields of a request.
    package var headBytes = 16 << 10

    package init(idle: TimeAmount, stall: TimeAmount) {
        self.idle = idle
        self.stall = stall
    }
}

/// Keeps one connection of a server within its limits. It stands between the HTTP codec and the handler that answers.
///
/// It passes on one request at a time. The next must not come before the client has taken the whole answer to the last
/// one, since an answer that is not taken stays in memory. A client that sends requests ahead (RFC 9112, section 9.3.2)
/// loses its connection.
package final class RequestFlow: ChannelDuplexHandler {
    package typealias InboundIn = HTTPServerRequestPart
    package typealias InboundOut = HTTPServerRequestPart
    package typealias OutboundIn = HTTPServerResponsePart
    package typealias OutboundOut = HTTPServerResponsePart

    private let limits: RequestFlowLimits
    private let connections: ServerConnections
    /// Nil when the connection is over.
    private var context: ChannelHandlerContext?
    /// A request has begun and has not ended.
    private var isReceiving = false
    /// A request has begun in the bytes that were read last.
    private var hasBegun = false
    /// A request has begun, and the client has not taken the whole answer.
    private var isAnswering = false
    /// Parts of the answer that the socket has not taken.
    private var unsent = 0
    /// The end of the answer, while it waits for the `unsent` parts.
    private var end: (part: NIOAny, promise: EventLoopPromise<Void>?)?
    private var timer: Scheduled<Void>?

    package init(_ limits: RequestFlowLimits, _ connections: ServerConnections) {
        self.limits = limits
        self.connections = connections
    }

    /// Adds everything that a server needs below its own handler.
    package static func configure(
        _ channel: any Channel, _ limits: RequestFlowLimits, _ connections: ServerConnections
    ) throws {
        var decoding = NIOHTTPDecoderLimitConfiguration()
        decoding.maxHeaderFieldSize = limits.headBytes
        decoding.maxHeaderListSize = limits.headBytes
        decoding.maxHeaderFieldCount = 64
        let pipeline = channel.pipeline.syncOperations
        try pipeline.addHandler(HTTPResponseEncoder())
        try pipeline.addHandler(
            ByteToMessageHandler(HTTPRequestDecoder(leftOverBytesStrategy: .dropBytes, limitConfiguration: decoding)))
        try pipeline.addHandler(HTTPServerProtocolErrorHandler())
        try pipeline.addHandler(RequestFlow(limits, connections))
    }

    package func handlerAdded(context: ChannelHandlerContext) {
        self.context = context
        waitForClient(limits.idle)
    }

    package func handlerRemoved(context: ChannelHandlerContext) { finish() }

    package func channelInactive(context: ChannelHandlerContext) {
        finish()
        context.fireChannelInactive()
    }

    private func finish() {
        context = nil
        timer?.cancel()
        timer = nil
        end?.promise?.fail(ChannelError.ioOnClosedChannel)
        end = nil
    }

    private func close() {
        let context = context
        finish()
        context?.close(promise: nil)
    }

    // MARK: Requests

    package func channelRead(context: ChannelHandlerContext, data: NIOAny) {
        guard self.context != nil else { return }
        switch unwrapInboundIn(data) {
        case .head:
            // A second request in one read was sent ahead, even if the first is answered. A thousand of them would hold
            // up other clients.
            guard !hasBegun, !isReceiving, !isAnswering else { return close() }
            (hasBegun, isReceiving, isAnswering) = (true, true, true)
            waitForClient(limits.request)
        case .body: guard limits.takesBodies else { return close() }
        case .end:
            isReceiving = false
            if !isAnswering {
                waitForClient(limits.idle)
            } else if unsent == 0 {
                waitForAnswer()
            }
        }
        context.fireChannelRead(data)
    }

    package func channelReadComplete(context: ChannelHandlerContext) {
        hasBegun = false
        context.fireChannelReadComplete()
    }

    // MARK: Answers

    package func write(context: ChannelHandlerContext, data: NIOAny, promise: EventLoopPromise<Void>?) {
        guard self.context != nil else {
            promise?.fail(ChannelError.ioOnClosedChannel)
            return
        }
        if case .end = unwrapOutboundIn(data) {
            end = (data, promise)
            if unsent == 0 { writeEnd() }
            return
        }
        unsent += 1
        if unsent == 1 { waitForClient(limits.stall, mayLoseSlot: limits.displacesSlowClients) }
        let written = promise ?? context.eventLoop.makePromise()
        written.futureResult.assumeIsolated().whenComplete { _ in self.partIsTaken() }
        context.write(data, promise: written)
    }

    private func partIsTaken() {
        unsent -= 1
        guard context != nil else { return }
        if unsent > 0 {
            waitForClient(limits.stall, mayLoseSlot: limits.displacesSlowClients)
        } else if end != nil {
            writeEnd()
        } else {
            waitForAnswer()
        }
    }

    private func writeEnd() {
        guard let context, let end else { return }
        self.end = nil
        let written = end.promise ?? context.eventLoop.makePromise()
        written.futureResult.assumeIsolated().whenComplete { _ in self.answerIsTaken() }
        context.writeAndFlush(end.part, promise: written)
    }

    private func answerIsTaken() {
        guard context != nil else { return }
        isAnswering = false
        if !isReceiving { waitForClient(limits.idle) }
    }

    // MARK: Time

    private func waitForClient(_ time: TimeAmount, mayLoseSlot: Bool = true) {
        guard let context else { return }
        connections.note(context.channel, isWaiting: mayLoseSlot)
        timer?.cancel()
        timer = context.eventLoop.assumeIsolated().scheduleTask(in: time) { self.close() }
    }

    /// Stops the timer while the handler prepares its answer. The handler has a time limit of its own.
    private func waitForAnswer() {
        guard let context else { return }
        connections.note(context.channel, isWaiting: false)
        timer?.cancel()
        timer = nil
    }
}
