internal import Catalogue
internal import Concurrency
internal import Glibc
internal import LinuxSystem
internal import Logging
internal import Telemetry

/// The program chunksnap, composed of its parts. Thread-safe.
final class SnapshotterProgram: ServingProgram {
    private struct State {
        var server: RPCServer?
        /// The socket that the server uses.
        var socket: FileIdentity?
        var isStopping = false
    }

    private let stateDirectory: String
    private let gate: GateLink
    private let node: SnapshotNode
    private let logger: Logger
    private let state = Monitor(State())

    init(stateDirectory: String, runDirectory: String, controlSocket: String, logger: Logger) {
        self.stateDirectory = stateDirectory
        self.logger = logger
        gate = GateLink(path: runDirectory + "/snapshots.sock", stateDirectory: stateDirectory, logger: logger)
        let agent = AgentClient(socket: ControlSocket(path: controlSocket, firstContact: FirstContact()))
        node = SnapshotNode(
            gate: gate, agent: agent, probe: AgentProbe(path: controlSocket),
            absence: AgentAbsence(runDirectory: runDirectory), stateDirectory: stateDirectory, logger: logger)
    }

    /// Serves until `stop`. Throws when it cannot go on.
    func run() async throws {
        try gate.start()
        var service: SnapshotService?
        for await containerd in gate.connections {
            // This waits for the first connection, since chunkgate makes the ledger's directory.
            let opened: SnapshotService = if let service { service } else { try await open() }
            service = opened
            if let containerd {
                try serve(opened, on: containerd)
            } else {
                logger.error("chunkgate has no socket for containerd: see its log")
            }
            await opened.resume()
        }
    }

    private func open() async throws -> SnapshotService {
        let now = Log.wallClock
        // A new ledger starts above the directories of a lost one, and no higher: the numbers of all layers must fit into
        // one page of mount options. If the directories cannot be listed, the time is above all of them.
        let directories: [UInt64]? = await tolerating("cannot list the snapshots") { try await node.directories() }
        let firstID: UInt64 = directories.map { ($0.last ?? 0) + 1 } ?? UInt64(now() / 1_000_000)
        let ledger = try SnapshotLedger(path: stateDirectory + "/snapshotter/snapshots.sqlite", firstID: firstID)
        switch ledger.condition {
        case .opened, .created: break
        case .damaged(let damage):
            logger.log(
                level: damage.isComplete ? .warning : .critical,
                "the list of container snapshots was damaged and rebuilt: see docs/operate/storage.md, Damaged databases",
                metadata: [
                    "setAside": "\(damage.setAside ?? "")", "reason": "\(damage.reason)",
                    "complete": "\(damage.isComplete)",
                ])
        case .withoutSpace(let reason):
            logger.critical(
                "the disk is full: containers cannot be created; restart chunksnap when there is space",
                metadata: ["directory": "\(stateDirectory)", "reason": "\(reason)"])
        }
        let reuse = LayerReuse(node: node, directory: stateDirectory + "/snapshotter", logger: logger)
        let sweeper = PullSweeper(node: node)
        let service: SnapshotService = SnapshotService(
            ledger: ledger, host: node, logger: logger, reuse: reuse,
            delayed: DelayedPulls(agentSocket: node.agent.socket.path), sweeper: sweeper, now: now)
        try await LedgerAudit(service).run()
        Task { try await LedgerAudit(service).keepSealing() }
        Task { try await service.keepViewsUsable() }
        Task { try await sweeper.run(service) }
        await service.pending.restore()
        Task { try await service.counters.report(service, send: node.agent.report) }
        return service
    }

    /// Serves containerd on this socket. Another chunkgate may have another socket, which containerd calls from then
    /// on.
    private func serve(_ service: SnapshotService, on containerd: File) throws {
        let socket = try FileIdentity(descriptor: containerd.descriptor)
        guard state.withLock({ $0.socket != socket && !$0.isStopping }) else { return }
        try StreamListener.listen(containerd)
        let server = RPCServer(listener: try StreamListener.duplicate(containerd), service: service)
        let former = state.update { state in
            defer { (state.server, state.socket) = (server, socket) }
            return state.server
        }
        former?.stop()
        logger.info("serving containerd")
        Task.detached { [self] in
            var problem = "it stopped"
            do { try await server.run() } catch { problem = "\(error)" }
            let isExpected = state.update { state in
                guard state.socket == socket else { return true }
                (state.server, state.socket) = (nil, nil)
                return state.isStopping
            }
            guard !isExpected else { return }
            logger.critical("containerd cannot be served", metadata: ["error": "\(problem)"])
            gate.end()
        }
    }

    /// Lets calls end, and waits at most `milliseconds` for them.
    func stop(within milliseconds: Int) {
        state.update { state in
            state.isStopping = true
            state.server?.stop()
        }
        _ = state.wait(until: Monotonic.now.adding(milliseconds: milliseconds)) { $0.server == nil ? true : nil }
    }
}
