import ChunkCore
import Concurrency
import ControlAPI
import FetchScheduling
import Glibc
import LinuxSystem
import Logging
import Synchronization

/// Keeps a connection to chunkgate. One thread connects, reads, and connects again.
///
/// Thread-safe. That thread posts misses and fill results straight to the fetch engine, and publishes the rest as
/// notices, in order: `up`, then images, then `down`.
package final class GateClient: Sendable {
    /// A notice to the owner.
    package enum Notice: Sendable {
        case up(GateConnection, integrityGap: Bool)
        /// chunksnap had an image mounted or unmounted.
        case image(GateConnection, GateProtocol.ImageInfo)
        case down
        /// The gate refuses this agent because it has another. Further attempts are useless.
        case refused(AgentError)
    }

    /// The delays between attempts to connect.
    private static let backoff = Backoff(first: .milliseconds(100), limit: .seconds(2))

    /// Time to wait for a killed predecessor that still holds the gate.
    static let takenTimeoutMilliseconds = 3000

    /// For one consumer.
    package let notices: AsyncStream<Notice>
    /// Whether the node has no gate, and so no images. The client then never connects.
    package let isAbsent: Bool
    private let publisher: AsyncStream<Notice>.Continuation
    private let path: String
    private let arena: Arena
    private let logger: Logger
    private let sending: WorkQueue
    private let fetchQueue: FetchEventQueue
    private let isStopped = Monitor(false)
    private let connection = Mutex<GateConnection?>(nil)
    private let refusal = Mutex(false)
    /// The gate checks an offer for as long as the layer's maker chooses, and one image may have 128 ready.
    let offers = KeyedSemaphore(each: 8, all: 16)

    /// Makes the client. `start` begins to connect.
    package init(path: String, isAbsent: Bool = false, arena: Arena, fetchQueue: FetchEventQueue, logger: Logger)
        throws(SystemError)
    {
        self.path = path
        self.isAbsent = isAbsent
        self.arena = arena
        self.logger = logger
        self.fetchQueue = fetchQueue
        (notices, publisher) = AsyncStream.makeStream(of: Notice.self)
        sending = try WorkQueue("gate-send", threads: 1)
    }

    package func start() throws(SystemError) {
        if !isAbsent { try Thread.start("gate") { [self] in run() }.detach() }
    }

    /// Ends the connection and the thread.
    package func stop() {
        isStopped.update { $0 = true }
        current?.close()
    }

    /// Ends the present connection and makes a new one, since its agreements are no longer trusted.
    package func reconnect() { current?.close() }

    /// The present connection; nil while there is none.
    package var current: GateConnection? { connection.withLock { $0 } }

    /// Whether the node has a gate, and no connection to it.
    package var isUnavailable: Bool { !isAbsent && current == nil }

    /// Waits for a gate that is being replaced. False when there is none within `limit`.
    package func isBack(within limit: Duration) async -> Bool {
        let end = ContinuousClock.now + limit
        while current == nil {
            guard ContinuousClock.now < end, !isAbsent, !isRefused, !isStopped.withLock({ $0 }) else { return false }
            do { try await Task.sleep(for: .milliseconds(10)) } catch { return false }
        }
        return true
    }

    /// Whether the gate has refused this agent. Then there are no further attempts.
    package var isRefused: Bool { refusal.withLock { $0 } }

    // MARK: - Connecting

    private func run() {
        var backoff = Self.backoff
        var attempt: UInt64 = 0
        var lastProblem = ""
        var takenSince: Monotonic?
        while !isStopped.withLock({ $0 }) {
            attempt += 1
            do throws(AgentError) {
                let connection = try connect(attempt)
                backoff = Self.backoff
                lastProblem = ""
                takenSince = nil
                serve(connection)
            } catch {
                if error.code == .gateTaken { takenSince = takenSince ?? .now }
                // The gate's refusal can get lost when it ends the connection at once. So other errors do not undo a
                // refusal.
                if let since = takenSince {
                    if Monotonic.now.milliseconds(since: since) >= Self.takenTimeoutMilliseconds {
                        refusal.withLock { $0 = true }
                        let message: String = "chunkgate at \(path) refuses this agent: another one is connected"
                        publisher.yield(.refused(AgentError(.gateTaken, message)))
                        return
                    }
                    backoff = Self.backoff
                }
                // Each problem is logged once, so that an agent that waits for its gate does not fill the log.
                if lastProblem != error.message {
                    logger.warning("no connection to chunkgate", metadata: ["error": "\(error)"])
                }
                lastProblem = error.message
            }
            let until = Monotonic.now.adding(milliseconds: Int(backoff.next() / .milliseconds(1)))
            _ = isStopped.wait(until: until) { $0 ? true : nil }
        }
    }

    private func connect(_ number: UInt64) throws(AgentError) -> GateConnection {
        let connection: GateConnection
        do throws(SystemError) {
            let socket = try PacketSocket.connect(path: path)
            try socket.setSendTimeout(seconds: 10)
            connection = GateConnection(number: number, socket: socket)
            try connection.sendHello(arena)
        } catch { throw AgentError(.gateAway, "\(error)", errno: error.errno) }
        switch try connection.receiveOne() {
        case .helloReply(let gap, _):
            self.connection.withLock { $0 = connection }
            fetchQueue.post(.connected(connection))
            publisher.yield(.up(connection, integrityGap: gap))
            return connection
        case .reply(let errno, _, let message):
            connection.close()
            throw AgentError(
                errno == UInt32(EBUSY) ? .gateTaken : .gateRefused,
                "chunkgate at \(path) refuses this agent: \(message)", errno: Int32(clamping: errno))
        default:
            connection.close()
            throw AgentError(.gateProtocol, "chunkgate at \(path) did not answer hello")
        }
    }

    private func serve(_ connection: GateConnection) {
        let end = connection.receiveAll { event in
            if case .image(let info) = event {
                publisher.yield(.image(connection, info))
            } else {
                fetchQueue.post(.event(connection: connection.number, event))
            }
        }
        connection.close()
        self.connection.withLock { $0 = nil }
        if !isStopped.withLock({ $0 }) {
            logger.warning("connection to chunkgate ended", metadata: ["error": "\(end)"])
        }
        fetchQueue.post(.disconnected)
        publisher.yield(.down)
    }

    // MARK: - Requests

    /// Time limits. Mounts and removals wait for the gate's disk. All other calls are answered from memory.
    static let slowCall = Duration.seconds(120)
    static let quickCall = Duration.seconds(10)

    /// Sends a request over the current connection, or over the one on which its handles are valid.
    @discardableResult
    func call(
        _ request: GateProtocol.Request, descriptors: [File] = [], timeout: Duration = slowCall,
        over connection: GateConnection? = nil
    ) async throws(AgentError) -> GateConnection.Reply {
        guard let connection = connection ?? current else { throw GateConnection.unavailable }
        let reply = try await connection.call(request, descriptors: descriptors, timeout: timeout, on: sending)
        if case .reply(let errno, _, let message) = reply.events.last, errno != 0 {
            throw AgentError(.gateRefused, "chunkgate: \(message)", errno: Int32(clamping: errno))
        }
        return reply
    }

    static func unexpected(_ events: [GateProtocol.Event]) -> AgentError {
        AgentError(.gateProtocol, "chunkgate sent an unexpected response (\(events.count) frames)")
    }

    /// An image as the gate has it, and the connection on which its handles are valid.
    package struct Opened: Sendable {
        package let info: GateProtocol.ImageInfo
        package let connection: GateConnection

        package init(
            info: GateProtocol.ImageInfo, connection: GateConnection
        ) {
            self.info = info
            self.connection = connection
        }
    }

    /// Opens an image, with descriptors (manifest, bootstrap, indexes). For an image that the gate has, they are not
    /// needed. Without them the errno is ENOENT for any other image.
    package func openImage(
        _ manifest: Digest, mount: Bool, blobCount: Int, descriptors: [File]
    ) async throws(AgentError) -> Opened {
        try await open(.openImage(manifest: manifest, mount: mount, blobCount: UInt32(blobCount)), descriptors)
    }

    /// Like `openImage`, with names for the blobs of a new image.
    package func openImage(
        _ manifest: Digest, mount: Bool, names: [Digest], descriptors: [File]
    ) async throws(AgentError) -> Opened {
        try await open(.openNamed(manifest: manifest, mount: mount, names: names), descriptors)
    }

    func open(_ request: GateProtocol.Request, _ descriptors: [File]) async throws(AgentError) -> Opened {
        guard let connection = current else { throw GateConnection.unavailable }
        let events = try await call(request, descriptors: descriptors, over: connection).events
        guard case .image(let info) = events.last else { throw Self.unexpected(events) }
        return Opened(info: info, connection: connection)
    }

    /// Unmounts an image. Fails with EBUSY while it is in use.
    package func closeImage(_ manifest: Digest) async throws(AgentError) {
        try await call(.closeImage(manifest: manifest))
    }

    /// The resident chunks of a blob: bit n%8 of byte n/8. `blob` is a handle of this connection.
    package func residency(_ blob: UInt32, on connection: GateConnection) async throws(AgentError) -> [UInt8] {
        let events = try await call(.residency(blob: blob), timeout: Self.quickCall, over: connection).events
        guard case .residencyBits(_, _, let bits) = events.last else { throw Self.unexpected(events) }
        return bits
    }

    /// A blob's backing file, for reading only. `blob` is a handle of this connection. Absent chunks are zeros.
    package func blobFile(_ blob: UInt32, on connection: GateConnection) async throws(AgentError) -> File {
        try await file(.blobFile(blob: blob), over: connection)
    }

    /// Has the gate report what containers have read of a complete layer. Returns the time that this took it, or nil
    /// if its unit denies `mincore`.
    package func findReads(_ blob: UInt32) async throws(AgentError) -> Duration? {
        do throws(AgentError) {
            let events = try await call(.findReads(blob: blob)).events
            guard case .reply(_, let value, _) = events.last else { throw Self.unexpected(events) }
            return .milliseconds(value)
        } catch {
            guard error.errno == ENOSYS else { throw error }
            return nil
        }
    }

    /// An image's bootstrap, for reading only. Fails with ENOENT when the gate does not have the image.
    package func bootstrapFile(_ manifest: Digest) async throws(AgentError) -> File {
        try await file(.bootstrapFile(manifest: manifest))
    }

    /// Sends a request and returns the descriptor that comes with the answer.
    func file(
        _ request: GateProtocol.Request, timeout: Duration = quickCall, over connection: GateConnection? = nil
    ) async throws(AgentError) -> File {
        let reply = try await call(request, timeout: timeout, over: connection)
        guard let file = reply.files.first else { throw Self.unexpected(reply.events) }
        return file
    }

    /// All images on the gate's disk.
    package func list() async throws(AgentError) -> [GateProtocol.ImageInfo] {
        if isAbsent { return [] }
        let events = try await call(.list).events
        guard case .end = events.last else { throw Self.unexpected(events) }
        return events.compactMap { if case .image(let info) = $0 { info } else { nil } }
    }

    package func counters() async throws(AgentError) -> [GateProtocol.Counter: UInt64] {
        let events = try await call(.stat, timeout: Self.quickCall).events
        guard case .counters(let values) = events.last else { throw Self.unexpected(events) }
        return values
    }

    /// Hashes up to `GateProtocol.maxVerifyChunks` resident chunks on disk.
    package func verify(
        _ blob: UInt32, first: Int, count: Int
    ) async throws(AgentError) -> (checked: Int, absent: Int, bad: [Int]) {
        let events = try await call(.verify(blob: blob, first: UInt32(first), count: UInt32(count))).events
        guard case .verified(_, let checked, let absent, let bad) = events.last else { throw Self.unexpected(events) }
        return (Int(checked), Int(absent), bad.map(Int.init))
    }

    /// The blocked readers and the chunks that they wait for, longest wait first. There may be more when the answer has
    /// `GateProtocol.maxListedBlocked` of them. Blob handles are those of the current connection.
    package func blocked() async throws(AgentError) -> [GateProtocol.BlockedReader] {
        if isAbsent { return [] }
        let events = try await call(.listBlocked, timeout: Self.quickCall).events
        guard case .blocked(let readers) = events.last else { throw Self.unexpected(events) }
        return readers
    }

    /// Gives the gate reservations of our ports. It holds these, and no others, as long as it runs.
    package func keepPorts(_ reservations: [File]) async throws(AgentError) {
        try await call(.keepPorts, descriptors: reservations, timeout: Self.quickCall)
    }

    /// Throws when the gate would not let its readers wait through an outage.
    package func checkExtension(_ outage: FetchLimits.Outage) async throws(AgentError) {
        try await call(outage.request, timeout: Self.quickCall)
    }

    /// Removes an unmounted image. Returns the number of bytes freed.
    package func removeImage(_ manifest: Digest) async throws(AgentError) -> UInt64 {
        let events = try await call(.removeImage(manifest: manifest)).events
        guard case .reply(_, let value, _) = events.last else { throw Self.unexpected(events) }
        return value
    }
}
