import ChunkCore
import Concurrency
import ControlAPI
import Glibc
import LinuxSystem
import Synchronization

/// One connection to chunkgate. It sends frames, passes replies to their callers, and passes all other frames to the
/// owner.
///
/// Thread-safe. The gate's handles are valid as long as this object is the current connection.
package final class GateConnection: Sendable {
    /// The number of the connection. Each new connection has a higher one.
    package let number: UInt64
    private let socket: PacketSocket
    private let pending = Mutex<Pending>(Pending())

    private struct Pending {
        var isClosed = false
        var next: UInt32 = 1
        var calls: [UInt32: Call] = [:]
    }

    private struct Call {
        let continuation: CheckedContinuation<Result<Reply, AgentError>, Never>
        /// Whether the reply has many `image` frames and an `end`.
        let isList: Bool
        let timeout: Duration
        let deadline: Monotonic
        var reply = Reply()
    }

    /// All frames of one answer, and the descriptors that came with them.
    struct Reply {
        var events: [GateProtocol.Event] = []
        var files: [File] = []
    }

    /// Limit of calls under way at once. Further calls are refused.
    static let maxCalls = 256
    /// Interval at which overdue calls are looked for.
    private static let lookSeconds = 1

    init(number: UInt64, socket: PacketSocket) {
        self.number = number
        self.socket = socket
    }

    // MARK: - Sending

    /// Sends a frame that has no reply: fills, copies, failures. May block while the gate's queue is full, so never
    /// call it from a task. False when the connection is gone. The owner learns of that separately.
    @discardableResult
    package func send(_ request: GateProtocol.Request) -> Bool {
        do throws(SystemError) {
            try socket.send(GateProtocol.encode(request, number: 0))
            return true
        } catch {
            close()
            return false
        }
    }

    /// Sends a request, and waits for all frames of its reply. While the gate's queue is full, the request waits on
    /// `queue`.
    /// - Parameter timeout: checked once per second.
    func call(
        _ request: GateProtocol.Request, descriptors: [File] = [], timeout: Duration, on queue: WorkQueue
    ) async throws(AgentError) -> Reply {
        let result: Result<Reply, AgentError> = await withCheckedContinuation { continuation in
            let opened: Result<UInt32, AgentError> = pending.withLock { pending in
                guard !pending.isClosed else { return .failure(Self.unavailable) }
                guard pending.calls.count < Self.maxCalls else {
                    return .failure(AgentError(.gateTimeout, "\(Self.maxCalls) requests are waiting for chunkgate"))
                }
                let number = pending.next
                pending.next = number == .max ? 1 : number + 1
                pending.calls[number] = Call(
                    continuation: continuation, isList: request == .list, timeout: timeout,
                    deadline: .now.adding(milliseconds: Int(timeout / .milliseconds(1))))
                return .success(number)
            }
            switch opened {
            case .failure(let error): continuation.resume(returning: .failure(error))
            case .success(let number):
                transmit(GateProtocol.encode(request, number: number), descriptors, queue)
            }
        }
        return try result.get()
    }

    private func transmit(_ frame: [UInt8], _ descriptors: [File], _ queue: WorkQueue) {
        do throws(SystemError) {
            if try socket.trySend(frame, descriptors: descriptors) { return }
        } catch { return close() }
        queue.post { [self] in
            do throws(SystemError) { try socket.send(frame, descriptors: descriptors) } catch { close() }
        }
    }

    private func expireCalls(_ now: Monotonic) {
        let overdue = pending.withLock { pending in
            let overdue = pending.calls.filter { $0.value.deadline < now }
            for number in overdue.keys { pending.calls[number] = nil }
            return overdue.values
        }
        for call in overdue {
            call.continuation.resume(
                returning: .failure(AgentError(.gateTimeout, "chunkgate did not respond within \(call.timeout)")))
        }
    }

    package static let unavailable = AgentError(.gateAway, "no connection to chunkgate")

    // MARK: - Receiving

    /// Reads frames until the connection ends, on the caller's thread. Frames that are no replies go to `onEvent`.
    func receiveAll(_ onEvent: (GateProtocol.Event) -> Void) -> AgentError {
        do throws(SystemError) {
            try socket.setReceiveTimeout(seconds: Self.lookSeconds)
            var nextLook = Monotonic.now
            while true {
                let now = Monotonic.now
                if nextLook <= now {
                    expireCalls(now)
                    nextLook = now.adding(milliseconds: Self.lookSeconds * 1000)
                }
                let message: PacketSocket.Message?
                do throws(SystemError) {
                    message = try socket.receive(limit: GateProtocol.maxFrameSize, maxDescriptors: 1)
                } catch {
                    guard error.errno == EAGAIN else { throw error }
                    continue
                }
                guard let message else { return Self.unavailable }
                let (event, number) = try decode(message.bytes)
                if !deliver(event, message.descriptors, number) { onEvent(event) }
            }
        } catch { return AgentError(.gateProtocol, "connection to chunkgate: \(error)") }
    }

    /// Receives one frame: the answer to `hello`.
    func receiveOne() throws(AgentError) -> GateProtocol.Event {
        do throws(SystemError) {
            var message = try socket.receive(limit: GateProtocol.maxFrameSize)
            // A gate that refuses us does not read our hello. The kernel reports that first, as the end of the
            // connection; the gate's answer comes after it.
            if message == nil { message = try socket.receive(limit: GateProtocol.maxFrameSize) }
            guard let message else { throw SystemError(EPIPE, "recvmsg") }
            return try decode(message.bytes).0
        } catch { throw AgentError(.gateAway, "chunkgate closed the connection: \(error)") }
    }

    /// Says hello. If the gate ends the connection at once, this is no error: the gate has sent its reason, which
    /// `receiveOne` reads.
    func sendHello(_ arena: Arena) throws(SystemError) {
        let hello = GateProtocol.Request.hello(slotSize: UInt32(arena.slotSize), slotCount: UInt32(arena.slotCount))
        do throws(SystemError) {
            let frame = GateProtocol.encode(hello, number: GateProtocol.heartbeatRevision)
            try socket.send(frame, descriptors: [arena.file])
        } catch { guard [EPIPE, ECONNRESET].contains(error.errno) else { throw error } }
    }

    private func decode(_ bytes: [UInt8]) throws(SystemError) -> (GateProtocol.Event, UInt32) {
        do throws(GateProtocol.Malformed) {
            return try GateProtocol.decodeEvent(bytes)
        } catch { throw SystemError(EPROTO, "recvmsg", "frame of \(bytes.count) bytes: \(error)") }
    }

    /// Passes a reply to its caller. False when the frame is not a reply.
    private func deliver(_ event: GateProtocol.Event, _ files: [File], _ number: UInt32) -> Bool {
        switch event {
        case .miss, .touched, .filled, .helloReply: return false
        case .image, .end, .reply, .residencyBits, .counters, .verified, .snapshotUsage, .snapshots, .blocked: break
        }
        let done: Call?? = pending.withLock { pending in
            guard var call = pending.calls[number] else { return nil }
            call.reply.events.append(event)
            call.reply.files += files
            if case .image = event, call.isList {
                pending.calls[number] = call
                return .some(nil)
            }
            pending.calls[number] = nil
            return .some(call)
        }
        guard let done else { return number != 0 }
        if let done { done.continuation.resume(returning: .success(done.reply)) }
        return true
    }

    // MARK: - Ending

    /// Ends the connection. Its reader returns, and its calls fail.
    package func close() {
        socket.shutdown()
        let calls = pending.withLock { pending in
            pending.isClosed = true
            return exchange(&pending.calls, with: [:]).values
        }
        for call in calls { call.continuation.resume(returning: .failure(Self.unavailable)) }
    }
}
