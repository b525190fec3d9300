internal import Glibc
internal import NIOCore
internal import NIOHPACK
internal import NIOHTTP2
internal import NIOPosix
internal import Synchronization

/// A gRPC server on a unix socket, for containerd or the kubelet.
package final class RPCServer: Sendable {
    /// Limit of calls per connection at a time. containerd has one connection.
    private static let maxCalls = 256
    /// A limit that is never reached: more calls than a client gives up on one connection.
    private static let manyCalls = 1_000_000
    /// A rate that is never reached. NIO keeps a ring of that many times, so a long window would grow to megabytes.
    private static let anyRate: (count: Int, window: TimeAmount) = (4096, .zero)
    /// The thread of the server. It lasts as long as the process, so that calls that end late still find it.
    static let threads = MultiThreadedEventLoopGroup(numberOfThreads: 1)
    /// Calls are carried out on the thread that receives them. Otherwise each would be handed over between threads four
    /// times, which took as long as its work.
    private static let executor = LoopExecutor(loop: threads.next())

    private struct State {
        var isStopping = false
        var listener: (any Channel)?
        var connections: [ObjectIdentifier: any Channel] = [:]
    }

    private let listener: Int32
    private let answer: CallHandler.Answer
    private let state = Mutex(State())

    /// - Parameter listener: the descriptor of a listening unix stream socket, which `run` closes. It is as well
    ///   protected as its path.
    init(listener: Int32, answer: @escaping CallHandler.Answer) {
        self.listener = listener
        self.answer = answer
    }

    /// Serves containerd's snapshots service.
    package convenience init(listener: Int32, service: SnapshotService) {
        self.init(listener: listener, answer: SnapshotsProvider(service: service).answer)
    }

    /// Serves until `stop`, and until the calls that were made before it have ended. The server cannot be started
    /// again.
    package func run() async throws {
        let channel = try await ServerBootstrap(group: Self.threads)
            .childChannelInitializer { channel in
                Self.process(of: channel).flatMapThrowing { try self.add(channel, process: $0) }
            }
            .withBoundSocket(listener).get()
        let isStopping = state.withLock { state in
            state.listener = channel
            return state.isStopping
        }
        if isStopping { channel.close(promise: nil) }
        try await channel.closeFuture.get()
        while let connection = state.withLock({ $0.connections.values.first }) {
            try await connection.closeFuture.get()
            remove(connection)
        }
    }

    /// Accepts no further calls, and lets the present ones end.
    package func stop() {
        let (listener, connections) = state.withLock { state in
            state.isStopping = true
            return (state.listener, Array(state.connections.values))
        }
        listener?.close(promise: nil)
        connections.forEach(Self.end)
    }

    /// The client's process ID; 0 if it is not known.
    private static func process(of connection: any Channel) -> EventLoopFuture<Int32> {
        // The kernel truncates `struct ucred` to its first field.
        let pid: EventLoopFuture<Int32>? = (connection as? any SocketOptionProvider)?
            .unsafeGetSocketOption(level: SocketOptionLevel(SOL_SOCKET), name: SocketOptionName(SO_PEERCRED))
        return pid?.recover { _ in 0 } ?? connection.eventLoop.makeSucceededFuture(0)
    }

    private func add(_ connection: any Channel, process: Int32) throws {
        // This handler tells the client to make its next calls elsewhere, and closes the connection when all its calls
        // have ended.
        let management = NIOHTTP2ServerConnectionManagementHandler(
            eventLoop: connection.eventLoop, configuration: .defaults)
        var configuration = NIOHTTP2Handler.ConnectionConfiguration()
        configuration.initialSettings = [
            HTTP2Setting(parameter: .maxConcurrentStreams, value: Self.maxCalls),
            HTTP2Setting(parameter: .maxHeaderListSize, value: HPACKDecoder.defaultMaxHeaderListSize),
        ]
        // Only root connects. It may give up as many calls as it likes, and its other calls are on the same connection.
        var streams = NIOHTTP2Handler.StreamConfiguration()
        (streams.streamResetFrameRateLimit.maximumCount, streams.streamResetFrameRateLimit.windowLength) = Self.anyRate
        (streams.streamErrorRateLimit.maximumCount, streams.streamErrorRateLimit.windowLength) = Self.anyRate
        configuration.maximumConnectionGlitches = Self.manyCalls
        // grpc-go sends a PING for about every response, and repeats the calls in flight if the connection is closed.
        (configuration.controlFrameRateLimit.maximumCount, configuration.controlFrameRateLimit.windowLength) =
            Self.anyRate
        let pipeline = connection.pipeline.syncOperations
        _ = try pipeline.configureHTTP2Pipeline(
            mode: .server, connectionConfiguration: configuration, streamConfiguration: streams,
            streamDelegate: management.http2StreamDelegate
        ) { [answer] call in
            call.eventLoop.makeCompletedFuture {
                try call.pipeline.syncOperations.addHandlers(
                    HTTP2FramePayloadToHTTP1ServerCodec(), CallHandler(Self.executor, process: process, answer))
            }
        }
        try pipeline.addHandler(management)
        let isStopping = state.withLock { state in
            state.connections[ObjectIdentifier(connection)] = connection
            return state.isStopping
        }
        connection.closeFuture.whenComplete { _ in self.remove(connection) }
        if isStopping { Self.end(connection) }
    }

    private func remove(_ connection: any Channel) {
        state.withLock { $0.connections[ObjectIdentifier(connection)] = nil }
    }

    private static func end(_ connection: any Channel) {
        connection.pipeline.fireUserInboundEventTriggered(ChannelShouldQuiesceEvent())
    }
}

/// Runs tasks on an event loop's thread.
private final class LoopExecutor: TaskExecutor {
    private let loop: any EventLoop

    init(loop: any EventLoop) { self.loop = loop }

    func enqueue(_ job: consuming ExecutorJob) {
        let job = UnownedJob(job)
        loop.execute { [self] in job.runSynchronously(on: asUnownedTaskExecutor()) }
    }
}
