import ChunkCore
import LinuxSystem

/// The request that an answer belongs to, by its number and its connection. Each chunkd counts from the start, so an
/// answer must not reach another connection.
struct ReplyAddress: Sendable {
    let connection: UInt64
    /// The client's number; 0 for a request that wants no answer.
    let number: UInt32
}

/// Sends frames to chunkd from a thread of its own, so that no other thread waits for the socket.
///
/// A chunkd that does not read is disconnected when `maxBytes` wait for it. Nothing is lost: readers stay parked, and
/// their misses are sent again to the next chunkd.
final class Outbox: Sendable {
    private struct Frame {
        let bytes: [UInt8]
        /// A descriptor that is sent with the frame.
        var file: File?

        /// The cost of keeping it: its bytes, about 100 for the bookkeeping, and much more for an open descriptor. At
        /// most 256 descriptors may wait, since blocked readers need them (docs/internals/kernel.md, law 11).
        var cost: Int { bytes.count + 100 + (file == nil ? 0 : Outbox.maxBytes / 256) }
    }

    private enum Item {
        case frame(Frame)
        case miss(GateProtocol.ChunkAddress)
        /// A first access to a resident chunk.
        case touch(GateProtocol.ChunkAddress)
    }

    private struct State {
        var socket: PacketSocket?
        /// The number of the connection.
        var connection: UInt64 = 0
        var items: [Item] = []
        /// The cost of all frames that are not sent yet.
        var cost = 0
        /// Whether a thread is sending. No other may, so that frames keep their order.
        var isSending: Bool = false
    }

    /// Frames that may wait, by their cost: 32 of the largest, `residencyBits` of a blob with 1 Mi chunks.
    private static let maxBytes = 4 << 20
    /// Items that may wait when a touch is taken. More touches are dropped: they only steer read-ahead.
    private static let maxItemsForTouch = 1 << 15
    /// Items that may wait when a miss is taken, 24 bytes each. A miss waits once per chunk that readers want. More can
    /// only wait if chunkd fails chunks over and over and does not read.
    private static let maxItemsForMiss = 1 << 19

    private let state = Monitor(State())

    /// Starts the sending thread.
    func start() throws(SystemError) {
        try Thread.start("outbox") { [self] in drain() }
    }

    /// Sends all frames to `socket` from now on. Frames for a predecessor are dropped. Returns the connection's number.
    func attach(_ socket: PacketSocket) -> UInt64 {
        state.update { state in
            state = State(socket: socket, connection: state.connection + 1)
            return state.connection
        }
    }

    /// Ends the connection. Misses stay in the tables and are sent again after the next `attach`.
    func detach(_ socket: PacketSocket) {
        state.update { state in
            guard state.socket === socket else { return }
            state = State(connection: state.connection)
        }
    }

    /// Queues the misses of readers that wait already, for a chunkd that has just connected. They have no limit here:
    /// with one, no chunkd could connect.
    func misses(_ addresses: [GateProtocol.ChunkAddress]) {
        state.update { state in
            if state.socket != nil { state.items += addresses.map { .miss($0) } }
        }
    }

    /// Queues first accesses in the order in which readers made them, whether the chunk was absent or resident. chunkd
    /// recognises sequential readers by this order.
    func accesses(_ list: [(at: GateProtocol.ChunkAddress, isMiss: Bool)]) {
        state.update { state in
            guard let socket = state.socket else { return }
            for access in list {
                if access.isMiss {
                    state.items.append(.miss(access.at))
                } else if state.items.count < Self.maxItemsForTouch {
                    state.items.append(.touch(access.at))
                }
            }
            if state.items.count > Self.maxItemsForMiss { socket.shutdown() }
        }
    }

    /// Whether another chunkd has connected since a request came.
    func hasSuccessor(_ caller: ReplyAddress) -> Bool { state.withLock { $0.connection != caller.connection } }

    /// Queues an event that no request asked for.
    func send(_ event: GateProtocol.Event) { push(event, nil, nil) }

    /// Queues an answer, with a descriptor if there is one. It is dropped when the caller's connection has ended.
    func send(_ event: GateProtocol.Event, number caller: ReplyAddress, file: File? = nil) { push(event, caller, file) }

    /// Like `send`, but on the calling thread if no frame is ahead and the socket takes it at once. That saves a
    /// wake-up of the sending thread per chunk.
    func sendDirectly(_ event: GateProtocol.Event, to caller: ReplyAddress) {
        let socket: PacketSocket? = state.withLock { state in
            guard state.connection == caller.connection, state.items.isEmpty, !state.isSending else { return nil }
            state.isSending = state.socket != nil
            return state.socket
        }
        guard let socket else { return push(event, caller, nil) }
        let frame: Frame = Frame(bytes: GateProtocol.encode(event, number: caller.number))
        // After an error the sending thread meets the same one, and ends the connection.
        let isSent: Bool = (try? socket.trySend(frame.bytes)) ?? false
        let hasMore: Bool = state.withLock { state in
            guard state.socket === socket else { return false }
            state.isSending = false
            if !isSent {
                state.cost += frame.cost
                state.items.insert(.frame(frame), at: 0)
            }
            return !state.items.isEmpty
        }
        if hasMore { state.wakeOne() }
    }

    /// Tells chunkd which chunks of a blob are resident, since it takes all chunks that it brought for resident.
    func sendResidency(of open: OpenBlob, to caller: ReplyAddress? = nil) {
        let count: UInt32 = UInt32(open.blob.boundaries.count)
        push(.residencyBits(blob: open.handle, chunkCount: count, bits: open.blob.resident.bits()), caller, nil)
    }

    private func push(_ event: GateProtocol.Event, _ caller: ReplyAddress?, _ file: File?) {
        let frame = Frame(bytes: GateProtocol.encode(event, number: caller?.number ?? 0), file: file)
        state.update { state in
            guard let socket = state.socket, (caller?.connection ?? state.connection) == state.connection else {
                return
            }
            guard state.cost + frame.cost <= Self.maxBytes else { return socket.shutdown() }
            state.cost += frame.cost
            state.items.append(.frame(frame))
        }
    }

    // MARK: Sending

    private func drain() {
        while true {
            let batch: (socket: PacketSocket, connection: UInt64, items: [Item])? = state.wait { state in
                guard let socket = state.socket, !state.items.isEmpty, !state.isSending else { return nil }
                state.isSending = true
                return (socket, state.connection, exchange(&state.items, with: []))
            }
            guard let batch else { continue }
            do throws(SystemError) {
                try send(batch.items, to: batch.socket, batch.connection)
            } catch {
                // chunkd is gone or stuck. The thread that reads the socket sees its end and detaches; readers stay
                // parked for the next chunkd.
                batch.socket.shutdown()
            }
            state.withLock { if $0.socket === batch.socket { $0.isSending = false } }
        }
    }

    private func send(_ items: [Item], to socket: PacketSocket, _ connection: UInt64) throws(SystemError) {
        // Touches are sent together, before the next miss.
        var touched: [GateProtocol.ChunkAddress] = []
        for item in items {
            switch item {
            case .frame(let frame):
                try socket.send(frame.bytes, descriptors: frame.file.map { [$0] } ?? [])
                state.withLock { if $0.connection == connection { $0.cost -= frame.cost } }
            case .miss(let address):
                try flush(&touched, to: socket)
                try socket.send(GateProtocol.encode(.miss(address)))
            case .touch(let address):
                touched.append(address)
                if touched.count == GateProtocol.maxTouched { try flush(&touched, to: socket) }
            }
        }
        try flush(&touched, to: socket)
    }

    private func flush(_ touched: inout [GateProtocol.ChunkAddress], to socket: PacketSocket) throws(SystemError) {
        guard !touched.isEmpty else { return }
        try socket.send(GateProtocol.encode(.touched(touched)))
        touched = []
    }
}

extension GateProtocol.Event {
    static func done(_ value: UInt64 = 0) -> Self { .reply(errno: 0, value: value, message: "") }
    static func refused(_ errno: Int32, _ text: String) -> Self {
        .reply(errno: UInt32(errno), value: 0, message: text)
    }
}
