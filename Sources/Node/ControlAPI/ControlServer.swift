import Glibc
import HTTPServing
import Logging
import NIOCore
import NIOPosix

/// Limits of the control server. Each is for the whole server unless it says otherwise.
package struct ControlServerLimits: Sendable {
    /// Limit of connections at once: more than the tools of one administrator need. The same number of further
    /// connections is accepted, only to answer that the server is busy.
    package var connections = 32
    /// Limit of open pulls for containers: as many as containerd can have calls to chunksnap. They do not count as
    /// `connections`, so they cannot lock out other clients. The volumes of one owner have as many again,
    /// and all volumes twice as many, since one pod can have any number.
    package var pulls: Int = 256
    /// Time from accepting a connection, or from the end of its last answer, to the last byte of a request.
    package var requestDeadline = TimeAmount.seconds(10)
    /// Time for a call without streamed progress. A mount over a slow link takes longest.
    package var callDeadline = TimeAmount.seconds(180)
    /// Shortest time between two progress lines of one request.
    package var progressInterval = TimeAmount.milliseconds(200)

    package init() {}
}

/// The control API over HTTP/1.1 on a unix socket: docs/reference/api.md.
///
/// The socket is a path (never abstract) for our own user and group, in a directory that others cannot enter. In
/// addition, each connection's peer is checked by SO_PEERCRED.
package final class ControlServer: Sendable {
    private let channel: any Channel
    private let connections: [ServerConnections]
    private let path: String

    private init(channel: any Channel, connections: [ServerConnections], path: String) {
        self.channel = channel
        self.connections = connections
        self.path = path
    }

    /// Binds `path` and serves until `stop`. The socket of a dead server is replaced. The socket of a live server is an
    /// error.
    /// - Parameter mayUse: whether a peer may call. The default allows root, our own user, and processes with our own
    ///   group, such as chunksnap.
    /// - Throws: `ControlError` when the path cannot be used, NIO's `IOError` when it cannot be bound.
    package static func start(
        path: String, group: any EventLoopGroup, service: any ControlService, logger: Logger,
        limits: ControlServerLimits = ControlServerLimits(), onShortage: @escaping @Sendable () -> Void = {},
        mayUse: @escaping @Sendable (PeerCredentials) -> Bool = {
            $0.uid == 0 || $0.uid == geteuid() || $0.gid == getegid()
        }
    ) async throws -> ControlServer {
        try await SocketPath.prepare(path, group: group)
        let served = ServerConnections(limit: limits.connections)
        let refused = ServerConnections(limit: max(1, limits.connections))
        let pulls: ServerConnections = ServerConnections(limit: limits.pulls)
        let volumes = ServerConnections(limit: limits.pulls, isPerAddress: true)
        var policy = ResponderPolicy(
            maxConnections: limits.connections, maxBodyBytes: ControlCall.maxBodyBytes, idle: limits.requestDeadline,
            stall: limits.requestDeadline)
        policy.flow.request = limits.requestDeadline
        let tooLarge = ControlError(.tooLarge, "request body over \(ControlCall.maxBodyBytes) bytes")
        let channel = try await Listener.bootstrap(group, onShortage: onShortage)
            .childChannelInitializer { [policy] channel in
                PeerCredentials.of(channel).flatMapThrowing { peer in
                    let refusal: ControlError? =
                        if !mayUse(peer) {
                            ControlError(.forbidden, "user \(peer.uid) may not use \(path)", hint: "run it as root")
                        } else if !served.admit(channel) {
                            ControlError(.busy, "\(limits.connections) connections are open", hint: "try again later")
                        } else {
                            nil
                        }
                    if refusal != nil, !refused.admit(channel) { throw ChannelError.eof }
                    let dispatcher = ControlDispatcher(
                        service: service, limits: limits, refusal: refusal, logger: logger, loop: channel.eventLoop,
                        admitPull: {
                            served.transfer(channel, to: $0 == ControlRoute.volume ? volumes : pulls, for: $1)
                        })
                    var policy = policy
                    policy.oversizedBody = .refuse(ServerResponse(refusal ?? tooLarge))
                    try HTTPServer.serve(
                        channel, among: refusal == nil ? served : refused, policy: policy, dispatcher: dispatcher)
                }
            }
            .bind(unixDomainSocketPath: path).get()
        // Between bind and chmod the directory's mode protects the socket.
        guard chmod(path, 0o660) == 0 else {
            let text = String(cString: strerror(errno))
            try? await channel.close()
            throw ControlError(.internal, "chmod \(path): \(text)")
        }
        return ControlServer(channel: channel, connections: [served, refused, pulls, volumes], path: path)
    }

    /// Stops accepting, cancels running calls, closes their connections and removes the socket.
    package func stop() async {
        try? await channel.close()
        unlink(path)
        for connections in connections { await connections.closeAll() }
    }
}

/// The user at the other end of a unix socket, as the kernel saw it at connect (unix(7), SO_PEERCRED).
package struct PeerCredentials: Sendable {
    /// `struct ucred`, which Glibc's module leaves out.
    private struct Raw {
        var pid: Int32 = 0
        var uid: UInt32 = 0
        var gid: UInt32 = 0
    }

    package let uid: UInt32
    package let gid: UInt32

    static func of(_ channel: any Channel) -> EventLoopFuture<PeerCredentials> {
        guard let provider = channel as? any SocketOptionProvider else {
            return channel.eventLoop.makeFailedFuture(ControlError(.forbidden, "not a socket"))
        }
        let option = NIOBSDSocket.Option(rawValue: SO_PEERCRED)
        let raw: EventLoopFuture<Raw> = provider.unsafeGetSocketOption(level: .socket, name: option)
        return raw.map { PeerCredentials(uid: $0.uid, gid: $0.gid) }
    }
}

/// Prepares the place of a listening socket: makes the directory private and removes a dead socket.
package enum SocketPath {
    /// - Throws: `ControlError` when the path cannot be used, or another program listens there.
    package static func prepare(_ path: String, group: any EventLoopGroup) async throws(ControlError) {
        guard path.hasPrefix("/"), path.utf8.count <= 107 else {
            throw ControlError(
                .invalidRequest, "socket \(path): expected an absolute path of at most 107 bytes (unix(7))")
        }
        try prepareDirectory(of: path)
        var status = stat()
        guard lstat(path, &status) == 0 else { return }
        guard status.st_mode & S_IFMT == S_IFSOCK else {
            throw ControlError(.conflict, "\(path) exists and is not a socket", hint: "remove it or set controlSocket")
        }
        if let other = try? await ClientBootstrap(group: group).connect(unixDomainSocketPath: path).get() {
            try? await other.close()
            throw ControlError(.conflict, "another chunkd is listening on \(path)", hint: "stop it first")
        }
        unlink(path)
    }

    private static func prepareDirectory(of path: String) throws(ControlError) {
        let parent = path.lastIndex(of: "/").map { String(path[..<$0]) } ?? ""
        let directory = parent.isEmpty ? "/" : parent
        if mkdir(directory, 0o700) != 0, errno != EEXIST {
            throw ControlError(.internal, "mkdir \(directory): \(String(cString: strerror(errno)))")
        }
        var status = stat()
        guard lstat(directory, &status) == 0, status.st_mode & S_IFMT == S_IFDIR else {
            throw ControlError(.conflict, "\(directory) is not a directory", hint: "set controlSocket to another path")
        }
        guard status.st_uid == geteuid() || status.st_uid == 0 else {
            throw ControlError(
                .forbidden, "\(directory) belongs to user \(status.st_uid), not to this user (\(geteuid())) or root",
                hint: "chown it, or set controlSocket to another path")
        }
        // A shared directory is made by chunkgate: it belongs to root, is sticky, and only chunkd's group can write to
        // it.
        let isShared = status.st_uid == 0 && status.st_gid == getegid() && status.st_mode & 0o007 == 0
        guard status.st_mode & 0o077 == 0 || isShared || status.st_uid == geteuid() && chmod(directory, 0o700) == 0
        else {
            throw ControlError(
                .forbidden, "\(directory) is accessible to other users", hint: "chmod 0700 \(directory)")
        }
    }
}
