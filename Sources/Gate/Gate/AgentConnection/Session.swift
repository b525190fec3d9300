import ChunkCore
import Glibc
import LinuxSystem
import Synchronization

/// The connection of one chunkd.
final class Session: Sendable {
    let socket: PacketSocket
    /// The memory in which chunkd puts chunks. chunkd may change it at any time, so bytes are copied out before they
    /// are hashed.
    let arena: File
    /// Its number in the outbox.
    private let connection: UInt64
    private let outbox: Outbox
    private let slotSize: Int
    private let slotCount: Int

    /// Limit of slots in one arena, each of 4 MiB at most.
    private static let maxSlots = 1024

    /// Checks that the arena is a memory file that cannot shrink, so that reading it never blocks or fails. Attaches
    /// the outbox.
    init?(socket: PacketSocket, arena: File, slotSize: UInt32, slotCount: UInt32, outbox: Outbox) {
        let sealed = shrinkAndGrowSeals
        guard arena.seals & sealed == sealed, (1...Limits.maxChunkSize).contains(Int(slotSize)),
            (1...Self.maxSlots).contains(Int(slotCount)), let size = try? arena.size(),
            size >= UInt64(slotSize) * UInt64(slotCount)
        else { return nil }
        self.socket = socket
        self.arena = arena
        self.slotSize = Int(slotSize)
        self.slotCount = Int(slotCount)
        self.outbox = outbox
        connection = outbox.attach(socket)
    }

    /// Offset of a slot in the arena; nil when there is no such slot or `length` does not fit.
    func slot(_ number: UInt32, length: Int) -> UInt64? {
        guard Int(number) < slotCount, (1...slotSize).contains(length) else { return nil }
        return UInt64(number) * UInt64(slotSize)
    }

    /// Sends through the outbox unless another session has taken over.
    func reply(_ event: GateProtocol.Event) { outbox.sendDirectly(event, to: caller(0)) }

    func caller(_ number: UInt32) -> ReplyAddress { ReplyAddress(connection: connection, number: number) }
}

/// The seals that a shared memory file must have.
private let shrinkAndGrowSeals: Int32 = 2 | 4

/// Listens for chunkd and carries out its requests. There is one session at a time: a second chunkd gets an error and
/// is disconnected.
struct AgentServer: Sendable {
    let listener: PacketSocket
    /// The users that may connect.
    let allowed: Set<UInt32>
    let gate: GateCore
    private let current = Monitor<PacketSocket?>(nil)

    /// A client that takes longer than this to read a frame, or to send its first one, is stuck.
    private static let timeoutSeconds = 10

    func start() throws(SystemError) { try listener.acceptAll(on: "accept", of: "chunkd", log: gate.log, admit) }

    private func admit(_ socket: PacketSocket) throws(SystemError) {
        let peer = try socket.peer()
        guard allowed.contains(peer.uid) else {
            gate.log.log(.warning, "connection refused: not chunkd's user", ["uid": "\(peer.uid)"])
            return
        }
        try socket.setSendTimeout(seconds: Self.timeoutSeconds)
        try socket.setReceiveTimeout(seconds: Self.timeoutSeconds)
        let free = current.withLock { current in
            defer { if current == nil { current = socket } }
            return current == nil
        }
        guard free else {
            gate.log.log(.warning, "second chunkd refused", ["pid": "\(peer.pid)"])
            return try socket.send(GateProtocol.encode(.refused(EBUSY, "another chunkd is connected"), number: 0))
        }
        do throws(SystemError) {
            try Thread.start("session") { [self] in serve(socket) }.detach()
        } catch {
            current.withLock { $0 = nil }
            throw error
        }
        gate.log.log(.info, "chunkd connected", ["pid": "\(peer.pid)", "uid": "\(peer.uid)"])
    }

    private func serve(_ socket: PacketSocket) {
        var session: Session?
        do {
            while let message = try socket.receive(
                limit: GateProtocol.maxFrameSize, maxDescriptors: GateProtocol.maxDescriptors, areForeign: true)
            {
                // A descriptor that was opened for writing only is refused here, since the code that reads it later
                // cannot handle a failure.
                guard message.descriptors.allSatisfy(\.isReadable) else {
                    throw SystemError(EBADF, "gate protocol", "a descriptor that cannot be read was passed")
                }
                let (request, number): (GateProtocol.Request, UInt32)
                do throws(GateProtocol.Malformed) {
                    (request, number) = try GateProtocol.decodeRequest(message.bytes)
                } catch {
                    guard case .unknownKind(let kind, let number) = error, let session else { throw error }
                    refuseUnknown(kind, session.caller(number))
                    continue
                }
                if let session {
                    guard handle(request, session.caller(number), message.descriptors, session) else {
                        throw SystemError(EPROTO, "gate protocol", "more fills in flight than slots, or a second hello")
                    }
                } else {
                    session = try hello(request, number, message.descriptors, socket)
                    try socket.setReceiveTimeout(seconds: 0)
                }
            }
        } catch {
            gate.log.log(.warning, "session ended", ["error": "\(error)"])
        }
        gate.outbox.detach(socket)
        gate.layers.forgetAll()
        gate.deadlines.agentLeft()
        socket.shutdown()
        current.update { $0 = nil }
        gate.log.log(.info, "chunkd disconnected; blocked reads stay blocked until it is back or their deadline")
    }

    /// Refuses a request that this gate does not know. A newer chunkd may send one, and must not lose its connection
    /// for that.
    private func refuseUnknown(_ kind: UInt16, _ caller: ReplyAddress) {
        gate.log.log(.warning, "chunkd sent an unknown request: upgrade chunkgate", ["kind": "\(kind)"])
        // A request with number 0 wants no answer.
        guard caller.number != 0 else { return }
        let message = "this chunkgate (\(chunkdVersion)) does not support request \(kind): upgrade it"
        gate.outbox.send(.refused(ENOSYS, message), number: caller)
    }

    private func hello(
        _ request: GateProtocol.Request, _ number: UInt32, _ files: [File], _ socket: PacketSocket
    ) throws -> Session {
        guard case .hello(let slotSize, let slotCount) = request, let arena = files.first,
            let session = Session(
                socket: socket, arena: arena, slotSize: slotSize, slotCount: slotCount,
                outbox: gate.outbox)
        else { throw SystemError(EPROTO, "gate protocol", "expected hello with a sealed arena") }
        gate.deadlines.agentArrived(sendsHeartbeats: number >= GateProtocol.heartbeatRevision)
        let gap = gate.images.taints.count() > 0
        gate.outbox.send(.helloReply(integrityGap: gap, epoch: gate.epoch), number: session.caller(number))
        for shard in gate.engine.shards { gate.outbox.misses(shard.outstanding) }
        return session
    }

    /// Carries out a request or queues it. Returns false for a request that no correct chunkd sends: the connection
    /// ends.
    private func handle(
        _ request: GateProtocol.Request, _ number: ReplyAddress, _ files: [File], _ session: Session
    ) -> Bool {
        let outbox = gate.outbox
        switch request {
        case .fill(let at, let slot, let length, let repair):
            return gate.fills.add(.init(session: session, at: at, slot: slot, length: Int(length), repair: repair))
        case .copy(let to, let from): return gate.fills.addCopy(session, to: to, from: from)
        case .fail(let at, let errno): gate.blobs[at]?.shard.failed(at, errno: Int32(truncatingIfNeeded: errno))
        case .residency(let handle):
            if let open = blob(handle, for: number) { outbox.sendResidency(of: open, to: number) }
        case .blobFile(let handle):
            guard let open = blob(handle, for: number) else { break }
            open.copied.noteShared()
            outbox.send(.done(), number: number, file: open.blob.reader)
        case .findReads(let handle):
            guard let open = blob(handle, for: number) else { break }
            let isQueued = gate.searches.add { [gate] in gate.outbox.send(gate.findReads(of: open), number: number) }
            if !isQueued { refuseForNow(number) }
        case .stat: outbox.send(.counters(gate.statistics()), number: number)
        case .listBlocked: outbox.send(.blocked(gate.blockedReaders()), number: number)
        case .extendDeadline(let from, let to):
            let refusal: String? = gate.deadlines.extend(from: Int(from), to: Int(to))
            if number.number != 0 { outbox.send(refusal.map { .refused(EINVAL, $0) } ?? .done(), number: number) }
        case .heartbeat(let milliseconds): gate.deadlines.noteHeartbeat(nextWithin: Int(milliseconds))
        case .hello: return false
        case .openImage, .openNamed, .openOCIImage, .closeImage, .list, .verify, .removeImage, .removeLayers,
            .bootstrapFile, .openPull, .keepImages, .reserve:
            let isQueued = gate.admin.add { [gate] in
                gate.images.carryOut(request, number, files) {
                    gate.containerImages.refusal(of: request)
                }
            }
            if !isQueued { refuseForNow(number) }
        case .beginLayer, .beginFile, .resumeFile, .appendLayer, .endLayer, .layerIndex, .layerHeaders, .offerLayer:
            if !gate.layers.take(request, number, files) { refuseForNow(number) }
        case .requireReservations(let areRequired):
            gate.images.reservations.areRequired.store(areRequired, ordering: .relaxed)
            do throws(StoreError) {
                try gate.images.reservations.setExceptions(files)
                outbox.send(.done(), number: number)
            } catch { outbox.send(.refused(error.errno, error.message), number: number) }
        case .keepPorts:
            let isQueued = gate.admin.add { [gate] in gate.outbox.send(gate.ports.keep(files), number: number) }
            if !isQueued { refuseForNow(number) }
        case .makeSnapshot, .removeSnapshot, .snapshotUsage, .listSnapshots, .snapshotterHello, .checkChain, .findLayer,
            .addLayer, .mountLayers, .mapLayers, .awaitDeletion, .endPull, .migrateSnapshots,
            .removeRecord, .findLease:
            // chunkd talks to other machines, so it must not control the directories that containers write into and run
            // on.
            outbox.send(.refused(EPERM, "only chunksnap may request snapshots of containers"), number: number)
        }
        return true
    }

    /// The blob with a handle. The request is refused if there is none.
    private func blob(_ handle: UInt32, for caller: ReplyAddress) -> OpenBlob? {
        let open: OpenBlob? = gate.blobs[handle]
        if open == nil { gate.outbox.send(.refused(ENOENT, "no blob \(handle)"), number: caller) }
        return open
    }

    private func refuseForNow(_ caller: ReplyAddress) {
        gate.outbox.send(.refused(EAGAIN, "too many pending requests; try again later"), number: caller)
    }
}

extension PacketSocket {
    /// Starts a thread that accepts the connections of a client program for ever.
    func acceptAll(
        on thread: String, of client: String, log: GateLog,
        _ admit: @escaping @Sendable (PacketSocket) throws(SystemError) -> Void
    ) throws(SystemError) {
        try Thread.start(thread) {
            while true {
                do throws(SystemError) { try admit(try self.accept()) } catch {
                    log.log(.error, "accepting \(client) failed", ["error": "\(error)"])
                    // Errors like EMFILE pass. Without a pause this loop would spin until then.
                    usleep(50_000)
                }
            }
        }
    }
}
