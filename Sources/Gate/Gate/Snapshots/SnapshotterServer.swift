import ChunkCore
import Glibc
import LinuxSystem
import Synchronization

/// Serves chunksnap on `<run>/snapshots.sock`: directories and image mounts for containers. chunksnap brings no bytes
/// and names images only by their digest. docs/internals/formats/gate-protocol.md, "chunksnap".
final class SnapshotterServer: Sendable {
    private let listener: PacketSocket
    private let containerd: File?
    private let allowed: Set<UInt32>
    private let gate: GateCore
    private let connections = Atomic(0)
    private let records = ContainerdRecords()

    /// Limit of connections. There is one, and for a moment also those of chunksnaps that have ended.
    private static let maxConnections = 8

    /// - Parameters:
    ///   - containerd: the socket that containerd calls, for chunksnap to serve.
    ///   - allowed: users that may connect.
    init(listener: PacketSocket, containerd: File?, allowed: Set<UInt32>, gate: GateCore) {
        self.listener = listener
        self.containerd = containerd
        self.allowed = allowed
        self.gate = gate
    }

    func start() throws(SystemError) {
        try listener.acceptAll(on: "snapshotter", of: "chunksnap", log: gate.log, admit)
    }

    private func admit(_ socket: PacketSocket) throws(SystemError) {
        let peer = try socket.peer()
        guard allowed.contains(peer.uid) else {
            return gate.log.log(.warning, "connection refused: not chunksnap's user", ["uid": "\(peer.uid)"])
        }
        guard connections.load(ordering: .relaxed) < Self.maxConnections else {
            return gate.log.log(.warning, "chunksnap has too many connections", ["pid": "\(peer.pid)"])
        }
        connections.add(1, ordering: .relaxed)
        do throws(SystemError) {
            try Thread.start("snapshotter") { [self] in
                serve(socket)
                connections.subtract(1, ordering: .relaxed)
            }.detach()
        } catch {
            connections.subtract(1, ordering: .relaxed)
            throw error
        }
    }

    private func serve(_ socket: PacketSocket) {
        var isGreeted = false
        do {
            while let message = try socket.receive(limit: GateProtocol.maxFrameSize) {
                let (request, number): (GateProtocol.Request, UInt32)
                do throws(GateProtocol.Malformed) {
                    (request, number) = try GateProtocol.decodeRequest(message.bytes)
                } catch {
                    guard isGreeted, case .unknownKind(_, let number) = error else { throw error }
                    Self.send(.refused(ENOSYS, "chunkgate was upgraded: restart chunksnap"), number, to: socket)
                    continue
                }
                if case .snapshotterHello(let revision) = request {
                    isGreeted = greet(revision, number, socket)
                } else if isGreeted {
                    carryOut(request) { Self.send($0, number, to: socket) }
                } else {
                    throw SystemError(EPROTO, "gate protocol", "expected snapshotterHello")
                }
            }
        } catch { gate.log.log(.warning, "connection of chunksnap ended", ["error": "\(error)"]) }
        socket.shutdown()
    }

    /// Sends an answer without waiting. A chunksnap that does not read its answers is disconnected.
    private static func send(
        _ event: GateProtocol.Event, _ number: UInt32, to socket: PacketSocket, _ file: File? = nil
    ) {
        let bytes = GateProtocol.encode(event, number: number)
        let isTaken = try? socket.trySend(bytes, descriptors: file.map { [$0] } ?? [])
        if isTaken != true { socket.shutdown() }
    }

    private func greet(_ revision: UInt32, _ number: UInt32, _ socket: PacketSocket) -> Bool {
        guard revision <= GateProtocol.snapshotterRevision else {
            let message = "chunkgate \(chunkdVersion) is older than this chunksnap: upgrade and reload it"
            gate.log.log(.warning, "chunksnap refused: it is newer than this chunkgate; upgrade chunkgate")
            Self.send(.refused(EPROTONOSUPPORT, message), number, to: socket)
            return false
        }
        gate.containerImages.forgetAll()
        gate.log.log(.info, "chunksnap connected")
        let answer = GateProtocol.Event.reply(
            errno: 0, value: UInt64(GateProtocol.snapshotterRevision), message: gate.options.stateDirectory)
        Self.send(answer, number, to: socket, containerd)
        return true
    }

    private func carryOut(_ request: GateProtocol.Request, _ answer: @escaping SnapshotAnswer) {
        let isQueued: Bool
        let layers: SnapshotLayers = gate.snapshotLayers
        if let known: GateProtocol.Event = gate.containerImages.answerAtOnce(request) { return answer(known) }
        switch request {
        case .openImage, .closeImage, .checkChain, .findLayer, .addLayer, .mountLayers, .endPull:
            isQueued = gate.admin.add { [gate] in gate.containerImages.carryOut(request, answer) }
        case .removeSnapshot(let id) where layers.links.image(of: id) != nil:
            isQueued = gate.admin.add { [gate] in gate.containerImages.carryOut(request, answer) }
        case .snapshotUsage(let id) where layers.links.image(of: id) != nil:
            isQueued = gate.admin.add { answer(layers.usage(of: id) ?? .refused(ENOENT, "no snapshot \(id)")) }
        case .migrateSnapshots(let stack, let mayWait):
            isQueued = gate.migrations.metacopy.take(stack, mayWait: mayWait, answer)
        case .makeSnapshot, .removeSnapshot, .snapshotUsage, .listSnapshots, .mapLayers, .awaitDeletion:
            isQueued = gate.snapshots.take(request, answer)
        case .removeRecord(let process, let record): isQueued = records.take(process: process, record, answer)
        case .findLease(let process, let lease): isQueued = records.find(lease, process: process, answer)
        default:
            return answer(.refused(EPERM, "only chunkd may request this"))
        }
        if !isQueued { answer(Self.busy) }
    }

    private static let busy: GateProtocol.Event = .refused(EAGAIN, "too many pending requests")
}

extension SnapshotterServer {
    /// Begins to serve chunksnap. A failure is only logged: containers cannot start then, but all readers get their
    /// bytes.
    /// - Parameter kept: the socket for containerd that the supervisor holds.
    static func begin(_ gate: GateCore, agent: AgentUser?, kept: File?, supervisor: SupervisorClient) {
        let (options, log) = (gate.options, gate.log)
        var user: AgentUser?
        do throws(SystemError) { user = try AgentUser.find(options.snapshotterUser) } catch {
            log.log(.info, "no user for chunksnap: only root may request snapshots", ["error": "\(error)"])
        }
        do throws(SystemError) {
            try SnapshotterState.prepare(state: options.stateDirectory, user: user, agent: agent)
            let run = options.runDirectory
            let path = options.snapshotterSocket.isEmpty ? run + "/snapshotter.sock" : options.snapshotterSocket
            var containerd: File?
            do throws(SystemError) {
                containerd = try ContainerdSocket.find(path, in: run, kept: kept, supervisor: supervisor)
            } catch { log.log(.error, "no socket for containerd", ["error": "\(error)"]) }
            let listener = try listen(in: run, for: user)
            try SnapshotterServer(
                listener: listener, containerd: containerd, allowed: Set([0] + (user.map { [$0.uid] } ?? [])),
                gate: gate
            ).start()
        } catch { log.log(.error, "snapshots for containers are not served", ["error": "\(error)"]) }
    }

    /// Makes the socket in a private directory and renames it into place, so that chunkd cannot take its path.
    /// Every worker does this, and closing the run directory meanwhile would fail a chunkd that is starting.
    private static func listen(in run: String, for user: AgentUser?) throws(SystemError) -> PacketSocket {
        let path = run + "/snapshots.sock"
        guard try Directory.owner(run).uid == 0 else {
            throw SystemError(EACCES, "make socket", "\(path): \(run) does not belong to root")
        }
        // No longer than the final path, which may be at the limit of a socket's address.
        let directory = try Directory.createTemporary(".new", in: run)
        let new = directory + "/s"
        defer {
            unlink(new)
            rmdir(directory)
        }
        let socket = try PacketSocket.listen(path: new, mode: 0o600)
        if let user { try retrying("lchown", new) { lchown(new, user.uid, user.gid) } }
        try retrying("rename", path) { rename(new, path) }
        return socket
    }
}
