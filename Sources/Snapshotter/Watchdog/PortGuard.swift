import Glibc
import LinuxSystem
import Logging
import MirrorPort

/// Reserves a port that receives credentials for the agent's user. chunkgate has a reservation only once the agent has
/// run since the boot.
///
/// A socket unit cannot replace this: it would listen, and make clients wait.
struct PortGuard {
    private static let pauseMicroseconds: UInt32 = 250_000

    let address: TCPAddress
    let agent: UInt32
    let logger: Logger

    /// Keeps the port for the life of the process. Returns after the first attempt, which is repeated if it fails.
    func start() throws(SystemError) {
        let first = try? address.reserve(for: agent)
        try Thread.start("port") {
            guard let reservation = first ?? awaitReservation() else { return }
            withExtendedLifetime(reservation) { while true { pause() } }
        }.detach()
    }

    /// Nil if no user can listen there: the port needs privileges, or the kernel lacks its address family.
    private func awaitReservation() -> File? {
        var failures = FailureLog("cannot reserve a port for the agent", logger)
        while true {
            do throws(SystemError) { return try address.reserve(for: agent) } catch {
                if error.errno == EACCES || error.errno == EAFNOSUPPORT { return nil }
                failures.failed(error)
            }
            usleep(Self.pauseMicroseconds)
        }
    }
}
