import Glibc
import LinuxSystem
import Synchronization

/// The worker's side of the supervisor. Thread-safe.
final class SupervisorClient: Sendable {
    private let socket: PacketSocket
    /// Whether the supervisor answers every message; those of earlier releases do not.
    private let answersAll: Bool
    /// Held from a message to its answer.
    private let turn = Mutex(())

    /// `socket` is the descriptor that the supervisor put at `SupervisorProtocol.workerDescriptor`.
    init(socket: PacketSocket, version: Int) throws(SystemError) {
        self.socket = socket
        answersAll = version >= 2
        try tell(SupervisorProtocol.hello)
    }

    /// Gives the supervisor a descriptor, in place of any with that name. When this returns, the supervisor holds it.
    func store(_ name: String, _ file: File) throws(SystemError) {
        precondition(name.utf8.count <= SupervisorProtocol.maxName, "descriptor name \(name)")
        try tell("S" + name, file)
    }

    /// Makes the supervisor close a descriptor.
    func drop(_ name: String) throws(SystemError) { try tell("D" + name) }

    /// Tells the supervisor that this process is ready. When this returns, the supervisor denies no event any more.
    func sayReady() throws(SystemError) { try tell(SupervisorProtocol.ready) }

    /// Tells the supervisor that it may end after this process.
    func sayRelease() throws(SystemError) { try tell(SupervisorProtocol.release) }

    private func tell(_ text: String, _ file: File? = nil) throws(SystemError) {
        try turn.withLock { _ throws(SystemError) in
            // A unix socket holds the descriptor from here on, even if one of the two processes dies.
            try socket.send(Array(text.utf8), descriptors: file.map { [$0] } ?? [])
            guard answersAll else { return }
            guard try receive().bytes == Array(SupervisorProtocol.done.utf8) else {
                throw SystemError(
                    EMFILE, "keep descriptor", "\(text.dropFirst()): the supervisor has reached its descriptor limit")
            }
        }
    }

    private func receive() throws(SystemError) -> PacketSocket.Message {
        guard let message = try socket.receive(limit: SupervisorProtocol.maxName + 2, maxDescriptors: 1) else {
            throw SystemError(EPIPE, "recvmsg", "the supervisor has exited")
        }
        return message
    }

    /// The descriptor that the supervisor holds under a name.
    func get(_ name: String) throws(SystemError) -> File? {
        try turn.withLock { _ throws(SystemError) in
            try socket.send(Array(("G" + name).utf8))
            return try receive().descriptors.first
        }
    }

    /// All descriptors that the supervisor holds, by name.
    func all() throws(SystemError) -> [String: File] {
        try turn.withLock { _ throws(SystemError) in
            try socket.send(Array("A".utf8))
            var out: [String: File] = [:]
            while true {
                let message = try receive()
                guard let file = message.descriptors.first else { return out }
                out[String(decoding: message.bytes.dropFirst(), as: UTF8.self)] = file
            }
        }
    }
}
