import Cluster
import ControlAPI
import Fetching
import LinuxSystem
import Logging
import Synchronization

/// Has chunkgate keep our ports from other users while chunkd restarts: docs/internals/access.md, "Ports".
final class PortRetainer: Sendable {
    private let ports: [ServedPort]
    private let gate: GateClient
    private let logger: Logger
    /// The port reservations that chunkgate holds, and the connection on which it received them.
    private let kept = Mutex<(connection: UInt64, files: [File])?>(nil)

    init(_ ports: [ServedPort], gate: GateClient, logger: Logger) {
        self.ports = ports
        self.gate = gate
        self.logger = logger
    }

    /// Sends the reservations, unless the gate has received the same ones on this connection.
    func update() async {
        let files = ports.compactMap(\.reservation)
        guard let connection = gate.current else { return }
        let isNews = kept.withLock { kept in
            defer { kept = (connection.number, files) }
            return kept.map { $0.connection != connection.number || !$0.files.elementsEqual(files, by: ===) } ?? true
        }
        guard isNews else { return }
        do throws(AgentError) { try await gate.keepPorts(files) } catch {
            // chunkgate takes no ports of a pod's network, where no other user could take them anyway.
            logger.debug("chunkgate cannot reserve the ports", metadata: ["error": "\(error)"])
        }
    }
}
