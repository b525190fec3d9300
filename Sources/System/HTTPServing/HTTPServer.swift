import NIOCore
import NIOPosix

/// A server of HTTP/1.1. Safe from any thread.
package final class HTTPServer: Sendable {
    /// See `HTTPResponder`.
    package typealias Respond = @Sendable (ServerRequest) async -> ServerResponse

    /// The listening socket.
    package let channel: any Channel
    private let connections: ServerConnections

    private init(channel: any Channel, connections: ServerConnections) {
        self.channel = channel
        self.connections = connections
    }

    /// Binds and serves until `stop`. `makeHandler` makes the handler that answers the requests of one connection. It,
    /// `onLoss` and `onShortage` (no descriptors are left) are called on an event loop and must not block. `sendBuffer`:
    /// bytes that the kernel keeps for a client. `prepare` adds handlers below HTTP, such as TLS, or throws to close the
    /// connection.
    /// - Throws: `IOError` of NIO with the errno of socket(2), bind(2) or listen(2).
    package static func start(
        host: String, port: Int, group: any EventLoopGroup, maxConnections: Int, limits: RequestFlowLimits,
        sendBuffer: Int? = nil, onLoss: @escaping @Sendable (ServerConnections.Loss) -> Void,
        onShortage: @escaping @Sendable () -> Void, prepare: (@Sendable (any Channel) throws -> Void)? = nil,
        makeHandler: @escaping @Sendable () -> any ChannelHandler
    ) async throws -> HTTPServer {
        let connections = ServerConnections(
            limit: maxConnections, isPerAddress: !limits.displacesSlowClients, onLoss: onLoss)
        var bootstrap = bootstrap(group, connections, limits, onShortage, prepare, makeHandler)
        if let sendBuffer {
            bootstrap = bootstrap.childChannelOption(ChannelOptions.socketOption(.so_sndbuf), value: .init(sendBuffer))
        }
        let channel = try await Listener.listen(bootstrap, host: host, port: port, group)
        return HTTPServer(channel: channel, connections: connections)
    }

    /// Like the above, but each request is answered by `respond` in a task of its own.
    package static func start(
        host: String, port: Int, group: any EventLoopGroup, policy: ResponderPolicy,
        onLoss: @escaping @Sendable (ServerConnections.Loss) -> Void = { _ in },
        onShortage: @escaping @Sendable () -> Void = {}, prepare: (@Sendable (any Channel) throws -> Void)? = nil,
        respond: @escaping Respond
    ) async throws -> HTTPServer {
        try await start(
            host: host, port: port, group: group, maxConnections: policy.maxConnections, limits: policy.flow,
            onLoss: onLoss, onShortage: onShortage, prepare: prepare,
            makeHandler: { ResponderHandler(policy, respond: respond) })
    }

    /// Serves on a bound socket, such as a Unix socket, and takes ownership of the descriptor.
    package static func start(
        socket: Int32, group: any EventLoopGroup, policy: ResponderPolicy, respond: @escaping Respond
    ) async throws -> HTTPServer {
        let connections = ServerConnections(limit: policy.maxConnections)
        let bootstrap = bootstrap(
            group, connections, policy.flow, {}, nil, { ResponderHandler(policy, respond: respond) })
        return HTTPServer(channel: try await bootstrap.withBoundSocket(socket).get(), connections: connections)
    }

    private static func bootstrap(
        _ group: any EventLoopGroup, _ connections: ServerConnections, _ limits: RequestFlowLimits,
        _ onShortage: @escaping @Sendable () -> Void, _ prepare: (@Sendable (any Channel) throws -> Void)?,
        _ makeHandler: @escaping @Sendable () -> any ChannelHandler
    ) -> ServerBootstrap {
        Listener.bootstrap(group, onShortage: onShortage).childChannelInitializer { channel in
            channel.eventLoop.makeCompletedFuture {
                guard connections.admit(channel) else { throw ChannelError.eof }
                try prepare?(channel)
                try RequestFlow.configure(channel, limits, connections)
                try channel.pipeline.syncOperations.addHandler(makeHandler())
            }
        }
    }

    /// The bound port, which the system chose if 0 was requested.
    package var port: Int { channel.localAddress?.port ?? 0 }

    /// Stops accepting and closes all connections.
    package func stop() async {
        // It may be closed already.
        try? await channel.close()
        await connections.closeAll()
    }
}
