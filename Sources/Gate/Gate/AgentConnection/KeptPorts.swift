import ChunkCore
import Glibc
import LinuxSystem

/// Keeps chunkd's ports from other users while chunkd is away, since containerd sends registry passwords to the port of
/// the mirror.
///
/// The sockets held never listen (`PortReservation`), so nothing comes in from the network. The supervisor and systemd
/// hold them.
struct KeptPorts: Sendable {
    let supervisor: SupervisorClient

    /// Holds these reservations and drops all others.
    func keep(_ files: [File]) -> GateProtocol.Event {
        guard files.count <= KeptName.ports.count, files.allSatisfy({ PortReservation.isReservation($0) }) else {
            let message =
                "expected bound TCP sockets of chunkgate's network that do not listen, \(KeptName.ports.count) at most"
            return .refused(EINVAL, message)
        }
        do throws(SystemError) {
            for (name, file) in zip(KeptName.ports, files) { try supervisor.store(name, file) }
            for name in KeptName.ports.dropFirst(files.count) { try supervisor.drop(name) }
            return .done()
        } catch {
            return .refused(error.errno, "\(error)")
        }
    }
}
