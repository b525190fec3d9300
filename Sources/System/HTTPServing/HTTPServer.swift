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

    /// Binds and serves until `stop`. `onLoss` and `onShortage` (no descriptors are left) are called on an event loop and
    /// must not block. `prepare` adds handlers below HTTP, such as TLS, or throws to close the connection.
    /// - Throws: `IOError` of NIO with the errno of socket(2), bind(2) or listen(2).
    package static func start(
        host: String, port: Int, group: any EventLoopGroup, policy: ResponderPolicy,
        onLoss: @escaping @Sendable (ServerConnections.Loss) -> Void, onShortage: @escaping @Sendable () -> Void,
        prepare: (@Sendable (any Channel) throws -> Void)? = nil, dispatcher: any RequestDispatcher,
        privileged: Listener.PrivilegedBind? = nil
    ) async throws -> HTTPServer {
        let connections = ServerConnections(
            limit: policy.maxConnections, isPerAddress: !policy.flow.displacesSlowClients, onLoss: onLoss)
        var bootstrap = bootstrap(group, connections, policy, onShortage, prepare, dispatcher)
        if let sendBuffer = policy.sendBuffer {
            bootstrap = bootstrap.childChannelOption(ChannelOptions.socketOption(.so_sndbuf), value: .init(sendBuffer))
        }
        let channel = try await Listener.listen(bootstrap, host: host, port: port, group, privileged: privileged)
        return HTTPServer(channel: channel, connections: connections)
    }

    /// Like the above, but each request is answered by `respond` in a task of its own.
    package static func start(
        host: String, port: Int, group: any EventLoopGroup, policy: ResponderPolicy,
        onLoss: @escaping @Sendable (ServerConnections.Loss) -> Void = { _ in },
        onShortage: @escaping @Sendable () -> Void = {}, prepare: (@Sendable (any Channel) throws -> Void)? = nil,
        privileged: Listener.PrivilegedBind? = nil, respond: @escaping Respond
    ) async throws -> HTTPServer {
        try await start(
            host: host, port: port, group: group, policy: policy, onLoss: onLoss, onShortage: onShortage,
            prepare: prepare, dispatcher: TaskDispatcher(respond: respond), privileged: privileged)
    }

    /// Serves on a bound socket, such as a Unix socket, and takes ownership of the descriptor.
    package static func start(
        socket: Int32, group: any EventLoopGroup, policy: ResponderPolicy, respond: @escaping Respond
    ) async throws -> HTTPServer {
        let connections = ServerConnections(limit: policy.maxConnections)
        let bootstrap = bootstrap(group, connections, policy, {}, nil, TaskDispatcher(respond: respond))
        return HTTPServer(channel: try await bootstrap.withBoundSocket(socket).get(), connections: connections)
    }

    /// Serves one connection, which `connections` has admitted. Call it on the channel's event loop.
    package static func serve(
        _ channel: any Channel, among connections: ServerConnections, policy: ResponderPolicy,
        dispatcher: any RequestDispatcher
    ) throws {
        try RequestFlow.configure(channel, policy.flow, connections)
        try channel.pipeline.syncOperations.addHandler(ResponderHandler(policy, dispatcher))
    }

    private static func bootstrap(
        _ group: any EventLoopGroup, _ connections: ServerConnections, _ policy: ResponderPolicy,
        _ onShortage: @escaping @Sendable () -> Void, _ prepare: (@Sendable (any Channel) throws -> Void)?,
        _ dispatcher: any RequestDispatcher
    ) -> ServerBootstrap {
        Listener.bootstrap(group, onShortage: onShortage).childChannelInitializer { channel in
            channel.eventLoop.makeCompletedFuture {
                guard connections.admit(channel) else { throw ChannelError.eof }
                try prepare?(channel)
                try serve(channel, among: connections, policy: policy, dispatcher: dispatcher)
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

private struct TaskDispatcher: RequestDispatcher {
    let respond: HTTPServer.Respond

    func dispatch(_ request: ServerRequest) -> DispatchedResponse { .pending { await respond(request) } }
}
