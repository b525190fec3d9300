import Glibc
import LinuxSystem
import NIOCore
import NIOPosix

/// Listening sockets of chunkd's servers.
package enum Listener {
    /// Returns a socket that another process has bound to the address: see `PortBinder`.
    package typealias PrivilegedBind = @Sendable (SocketAddress) async throws -> File

    /// The limit of connections that wait to be accepted. With a longer queue each would wait longer in a flood.
    private static let backlog: Int32 = 512
    /// Time for which a server accepts no connection after descriptors have run out.
    private static let shortagePause = TimeAmount.milliseconds(100)

    /// Prepares a server that keeps running when no descriptors are left (EMFILE, accept(2)). `onShortage` is then
    /// called on an event loop, at most ten times per second, and should close connections. For servers whose
    /// handshakes are expensive, `accepting` is a separate thread that accepts connections.
    package static func bootstrap(
        _ group: any EventLoopGroup, accepting: (any EventLoopGroup)? = nil, onShortage: @escaping @Sendable () -> Void
    ) -> ServerBootstrap {
        ServerBootstrap(group: accepting ?? group, childGroup: group)
            .serverChannelOption(ChannelOptions.backlog, value: backlog)
            // One read at a time lets `RequestFlow` see that a client sent requests ahead. It also makes clients take
            // turns.
            .childChannelOption(ChannelOptions.maxMessagesPerRead, value: 1)
            .serverChannelInitializer { channel in
                channel.eventLoop.makeCompletedFuture {
                    try channel.pipeline.syncOperations.addHandler(
                        AcceptBackoffHandler(shouldForwardIOErrorCaught: false) { error in
                            guard [EMFILE, ENFILE, ENOMEM, ENOBUFS].contains(error.errnoCode) else { return nil }
                            onShortage()
                            return shortagePause
                        })
                }
            }
    }

    /// Binds a TCP address and accepts.
    ///
    /// SO_REUSEPORT lets this process use a port that `PortReservation` keeps from others. It would let a second chunkd
    /// use the port as well, so it is an error if a server answers there already.
    /// - Parameter privileged: called if this process may not bind the port.
    /// - Throws: `IOError` of NIO with the errno of socket(2), bind(2) or listen(2), or the error of `privileged`.
    package static func listen(
        _ bootstrap: ServerBootstrap, host: String, port: Int, _ group: any EventLoopGroup,
        privileged: PrivilegedBind? = nil
    ) async throws -> any Channel {
        if port != 0,
            let other = try? await ClientBootstrap(group: group).connectTimeout(.seconds(1))
                .connect(host: host, port: port).get()
        {
            try? await other.close()
            throw IOError(errnoCode: EADDRINUSE, reason: "bind")
        }
        let reusing: ServerBootstrap = bootstrap.serverChannelOption(
            ChannelOptions.socketOption(.so_reuseaddr), value: 1
        )
        .serverChannelOption(ChannelOptions.socketOption(.init(rawValue: SO_REUSEPORT)), value: 1)
        // The resolver would filter or map a literal address according to the families configured at this moment.
        guard let address = try? SocketAddress(ipAddress: host, port: port) else {
            return try await reusing.bind(host: host, port: port).get()
        }
        do { return try await reusing.bind(to: address).get() } catch let error as IOError {
            guard error.errnoCode == EACCES, let privileged else { throw error }
            let file = try await privileged(address)
            let channel = try await reusing.withBoundSocket(try StreamListener.duplicate(file)).get()
            // NIO has listened with its default backlog, which stays if this fails.
            withExtendedLifetime(file) { _ = Glibc.listen(file.descriptor, backlog) }
            return channel
        }
    }
}
