import HTTPServing
import NIOCore

/// Limits of the endpoint.
package struct MirrorServerLimits: Sendable {
    /// Limit of connections at once. containerd keeps a few for each pull. Each has one slice in memory (256 × 256 KiB
    /// = 64 MiB). A new connection takes the place of an idle one.
    package var connections = 256
    /// Time after which an idle connection is closed.
    package var idleTimeout = TimeAmount.seconds(120)
    /// Time after which a client that takes nothing of a slice is given up. It is long, since containerd may pause
    /// while its disk is slow.
    package var stallTimeout = TimeAmount.seconds(300)
    /// Limit of a request's body in bytes.
    package var body: Int = 0

    package init() {}
}

/// The mirror endpoint: HTTP/1.1 without TLS on a loopback address. When it stops, containerd goes on at the registry.
package enum MirrorServer {
    /// Binds and serves until the server is stopped; see `HTTPServer.start`.
    package static func start(
        host: String, port: Int, group: any EventLoopGroup, responder: any MirrorResponder,
        limits: MirrorServerLimits = MirrorServerLimits(),
        headers: [(name: String, value: String)] = [("Docker-Distribution-Api-Version", "registry/2.0")],
        onLoss: @escaping @Sendable (ServerConnections.Loss) -> Void = { _ in },
        onShortage: @escaping @Sendable () -> Void = {}
    ) async throws -> HTTPServer {
        var flow = RequestFlowLimits(idle: limits.idleTimeout, stall: limits.stallTimeout)
        // A pull is not interrupted for another one.
        flow.displacesSlowClients = false
        flow.takesBodies = limits.body > 0
        return try await HTTPServer.start(
            host: host, port: port, group: group, maxConnections: limits.connections, limits: flow, onLoss: onLoss,
            onShortage: onShortage
        ) { MirrorHandler(responder: responder, headers: headers, maxBody: limits.body) }
    }
}
