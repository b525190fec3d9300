internal import ChunkCore
internal import Glibc
internal import LinuxSystem
internal import Logging
internal import Synchronization

/// The connection to chunkgate, which is made again whenever it ends. Each request has one answer. See
/// docs/internals/formats/gate-protocol.md, "chunksnap". Thread-safe.
final class GateLink: Sendable {
    private struct Call {
        let answer: CheckedContinuation<Result<GateProtocol.Event, SnapshotError>, Never>
        let deadline: Monotonic
    }

    private struct State {
        var socket: PacketSocket?
        var next: UInt32 = 1
        var calls: [UInt32: Call] = [:]
    }

    /// Limit of calls under way at once. containerd has some dozens.
    private static let maxCalls = 1024
    /// Time that a call waits for a gate that is being replaced.
    private static let timeout = Duration.seconds(5)
    private static let helloSeconds = 5
    private static let pauseMilliseconds = 100

    private let path: String
    private let stateDirectory: String
    private let logger: Logger
    private let state = Mutex(State())
    /// For each connection, the socket that containerd calls; nil when the gate has none.
    let connections: AsyncStream<File?>
    private let connected: AsyncStream<File?>.Continuation

    /// - Parameter stateDirectory: the directory of the mounts that containerd is told of.
    init(path: String, stateDirectory: String, logger: Logger) {
        self.path = path
        self.stateDirectory = stateDirectory
        self.logger = logger
        (connections, connected) = AsyncStream.makeStream()
    }

    func start() throws(SystemError) { try Thread.start("gate") { [self] in run() } }

    /// Ends `connections`.
    func end() { connected.finish() }

    // MARK: - Requests

    /// Sends a request to the gate and returns the answer. Throws `unavailable` when none comes within `limit`.
    func ask(_ request: GateProtocol.Request, within limit: Duration) async throws(SnapshotError) -> GateProtocol.Event
    {
        let clock = ContinuousClock()
        let end = clock.now + Self.timeout
        while state.withLock({ $0.socket == nil }) {
            guard clock.now < end else { throw Self.unavailable }
            do { try await Task.sleep(for: .milliseconds(10)) } catch { throw Self.unavailable }
        }
        let result = await withCheckedContinuation { continuation in
            let deadline = Monotonic.now.adding(milliseconds: Int(limit / .milliseconds(1)))
            let opened: (socket: PacketSocket, number: UInt32)? = state.withLock { state in
                guard let socket = state.socket, state.calls.count < Self.maxCalls else { return nil }
                defer { state.next = state.next == .max ? 1 : state.next + 1 }
                state.calls[state.next] = Call(answer: continuation, deadline: deadline)
                return (socket, state.next)
            }
            guard let opened else { return continuation.resume(returning: .failure(Self.unavailable)) }
            let isSent = try? opened.socket.trySend(GateProtocol.encode(request, number: opened.number))
            // The thread that reads from the socket then fails all calls.
            if isSent != true { opened.socket.shutdown() }
        }
        return try result.get()
    }

    static let unavailable = SnapshotError(.unavailable, "no connection to chunkgate: check that it is running")

    // MARK: - The connection

    private func run() {
        var problem = ""
        while true {
            do throws(SnapshotError) {
                let (socket, containerd) = try connect()
                problem = ""
                state.withLock { $0.socket = socket }
                logger.info("connected to chunkgate")
                connected.yield(containerd)
                receive(socket)
            } catch {
                // Each reason is logged once, so that a gate that is away does not fill the log.
                if problem != error.message { logger.warning("\(error)") }
                problem = error.message
            }
            usleep(UInt32(Self.pauseMilliseconds) * 1000)
        }
    }

    private func connect() throws(SnapshotError) -> (PacketSocket, File?) {
        let message: PacketSocket.Message?
        let socket: PacketSocket
        do throws(SystemError) {
            socket = try PacketSocket.connect(path: path)
            // The check is needed since chunkd may make sockets in that directory.
            let peer = try socket.peer()
            guard peer.uid == 0 else {
                throw SystemError(EACCES, "connect", "\(path) belongs to user \(peer.uid), not root")
            }
            try socket.setReceiveTimeout(seconds: Self.helloSeconds)
            let hello = GateProtocol.Request.snapshotterHello(revision: GateProtocol.snapshotterRevision)
            try socket.send(GateProtocol.encode(hello, number: 0))
            message = try socket.receive(limit: GateProtocol.maxFrameSize, maxDescriptors: 1)
            try socket.setReceiveTimeout(seconds: 1)
        } catch {
            throw SnapshotError(
                .unavailable,
                "cannot reach chunkgate (\(error)): start it; one that is older than this chunksnap must be upgraded first"
            )
        }
        guard let message, let (event, _) = try? GateProtocol.decodeEvent(message.bytes),
            case .reply(let errno, _, let text) = event
        else { throw SnapshotError(.unavailable, "chunkgate at \(path) closed the connection: upgrade it") }
        guard errno == 0 else { throw SnapshotError(.unavailable, "chunkgate rejects the request: \(text)") }
        guard text == stateDirectory else {
            throw SnapshotError(
                .unavailable,
                "chunkgate has its state in \(text), expected \(stateDirectory): start both with one --state-dir")
        }
        return (socket, message.descriptors.first)
    }

    /// Passes answers to their callers until the connection ends.
    private func receive(_ socket: PacketSocket) {
        while true {
            do throws(SystemError) {
                guard let message = try socket.receive(limit: GateProtocol.maxFrameSize),
                    let (event, number) = try? GateProtocol.decodeEvent(message.bytes)
                else { break }
                state.withLock { $0.calls.removeValue(forKey: number) }?.answer.resume(returning: .success(event))
            } catch { guard error.errno == EAGAIN else { break } }
            expire()
        }
        let calls = state.withLock { state in
            defer { state = State(next: state.next) }
            return Array(state.calls.values)
        }
        for call in calls { call.answer.resume(returning: .failure(Self.unavailable)) }
        logger.warning("connection to chunkgate ended")
    }

    private func expire() {
        let now = Monotonic.now
        let overdue = state.withLock { state in
            let overdue = state.calls.filter { $0.value.deadline < now }
            for number in overdue.keys { state.calls[number] = nil }
            return overdue.values
        }
        for call in overdue {
            call.answer.resume(returning: .failure(SnapshotError(.unavailable, "chunkgate did not respond in time")))
        }
    }
}
