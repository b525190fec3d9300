import HTTPServing
import NIOCore
import NIOHTTP1
import NIOPosix
import NIOSSL

/// Serves peers over HTTP/1.1 and mutual TLS 1.3. Safe from any thread.
///
/// Every connection belongs to a node whose name its certificate proves; a connection that proves none is closed with a
/// counted reason. When the identity changes, connections that the new one would refuse are closed.
package final class PeerServer: Sendable {
    /// The listening socket.
    package let channel: any Channel
    private let connections: PeerConnections

    private init(channel: any Channel, connections: PeerConnections) {
        self.channel = channel
        self.connections = connections
    }

    /// Binds and serves until `drain`. Connections are refused as long as `store` has no identity. `onShortage` is
    /// called when no descriptors are left, on an event loop, and must not block.
    /// - Throws: `IOError` of NIO with the errno of socket(2), bind(2) or listen(2).
    package static func start(
        host: String, port: Int, group: any EventLoopGroup, store: IdentityStore, handler: any PeerRequestHandler,
        limits: PeerServerLimits = PeerServerLimits(), observer: @escaping PeerTransportObserver = { _ in },
        accepting: (any EventLoopGroup)? = nil, onShortage: @escaping @Sendable () -> Void = {}
    ) async throws -> PeerServer {
        let connections = PeerConnections(limits: limits, store: store, observer: observer)
        let bootstrap = Listener.bootstrap(group, accepting: accepting, onShortage: onShortage)
            .childChannelOption(ChannelOptions.tcpOption(.tcp_nodelay), value: 1)
            .childChannelOption(
                ChannelOptions.writeBufferWaterMark,
                value: .init(low: limits.lowWatermark, high: limits.highWatermark)
            )
            .childChannelInitializer { channel in
                channel.eventLoop.makeCompletedFuture {
                    try Self.configure(channel, connections, handler, limits)
                }
            }
        let channel = try await Listener.listen(bootstrap, host: host, port: port, group)
        store.onChange { [weak connections] identity in connections?.recheck(identity) }
        return PeerServer(channel: channel, connections: connections)
    }

    /// The bound port, which the system chose if 0 was requested.
    package var port: Int { channel.localAddress?.port ?? 0 }

    /// Closes connections whose certificates have expired. Call it every few seconds.
    package func tick() { connections.recheck(nil) }

    /// The number of open connections, and of the nodes that they belong to.
    package var load: (connections: Int, names: Int) { connections.load }

    /// Sets the addresses of known members. Their handshakes have a share that strangers cannot take.
    package func setMembers(_ addresses: Set<String>) { connections.setMembers(addresses) }

    /// Closes up to `count` connections that wait for their clients; returns how many.
    package func shed(_ count: Int) -> Int { connections.shed(count) }

    /// Stops accepting connections, lets running answers end, and closes the remaining connections after `grace`.
    package func drain(grace: Duration) async {
        try? await channel.close()
        await connections.drain(grace: grace)
    }

    private static func configure(
        _ channel: any Channel, _ connections: PeerConnections, _ handler: any PeerRequestHandler,
        _ limits: PeerServerLimits
    ) throws {
        // A connection without an address is closed already, so no work is done for it.
        guard var address = channel.remoteAddress?.ipAddress else { throw ChannelError.eof }
        // A server at [::] sees IPv4 clients in this form.
        if address.hasPrefix("::ffff:"), address.contains(".") { address.removeFirst(7) }
        // A refusal throws, which closes the channel before any work for TLS.
        let identity = try connections.accept(channel, address)
        let handshake = PeerHandshake(identity: identity, address: address)
        let connection = PeerConnectionHandler(
            handshake: handshake, connections: connections, handler: handler, limits: limits)
        let pipeline = channel.pipeline.syncOperations
        try pipeline.addHandler(
            PlaintextGuard { [weak connection] first in
                connection?.refuse(IdentityError(.plaintext, "first byte is \(first), not a TLS handshake's"))
            })
        var keeping = NIOSSLHandler.Configuration()
        keeping.maximumPreservedOutboundBufferCapacity = limits.keptSealedBytes
        try pipeline.addHandler(
            NIOSSLServerHandler(
                context: identity.serverContext,
                customVerificationCallback: { certificates, promise in
                    promise.succeed(handshake.verify(certificates) ? .certificateVerified : .failed)
                }, configuration: keeping))
        let meter = RequestMeter()
        try pipeline.addHandler(meter)
        connection.meter = meter
        var decoding = NIOHTTPDecoderLimitConfiguration()
        decoding.maxHeaderFieldSize = limits.headBytes
        decoding.maxHeaderListSize = limits.headBytes
        decoding.maxHeaderFieldCount = limits.headerFields
        try pipeline.addHandler(HTTPResponseEncoder())
        try pipeline.addHandler(
            ByteToMessageHandler(
                HTTPRequestDecoder(
                    leftOverBytesStrategy: .dropBytes, informationalResponseStrategy: .drop,
                    limitConfiguration: decoding)))
        try pipeline.addHandler(connection)
        meter.onExcess = { [weak connection] in connection?.exceedsLimit() }
    }
}

/// Checks whether the first byte is that of a TLS record (RFC 8446 section 5.1: handshake, 22), so that a plain HTTP
/// client is refused with a reason of its own.
private final class PlaintextGuard: ChannelInboundHandler, RemovableChannelHandler {
    typealias InboundIn = ByteBuffer

    private let onPlaintext: (UInt8) -> Void

    init(_ onPlaintext: @escaping (UInt8) -> Void) { self.onPlaintext = onPlaintext }

    func channelRead(context: ChannelHandlerContext, data: NIOAny) {
        let buffer = unwrapInboundIn(data)
        guard let first = buffer.getInteger(at: buffer.readerIndex, as: UInt8.self), first != 22 else {
            context.fireChannelRead(data)
            context.pipeline.syncOperations.removeHandler(self, promise: nil)
            return
        }
        onPlaintext(first)
    }
}

/// Counts the bytes of one request as they come. The limit is checked after each read was parsed, since a head in it
/// may have raised the limit. So at most one read (64 KiB) above the limit is kept.
final class RequestMeter: ChannelInboundHandler {
    typealias InboundIn = ByteBuffer

    /// Limit of bytes until `reset`. Until the head of the request is parsed, it is the limit of the head.
    var limit = 0
    private(set) var bytes = 0
    var onExcess: (() -> Void)?
    /// Called when the first bytes of a request have come.
    var onFirst: (() -> Void)?

    func channelRead(context: ChannelHandlerContext, data: NIOAny) {
        let isFirst = bytes == 0
        bytes += unwrapInboundIn(data).readableBytes
        if isFirst { onFirst?() }
        context.fireChannelRead(data)
        if bytes > limit { onExcess?() }
    }

    /// Begins to count the next request.
    func reset(limit: Int) {
        bytes = 0
        self.limit = limit
    }
}
