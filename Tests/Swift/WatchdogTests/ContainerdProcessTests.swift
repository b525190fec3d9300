import LinuxSystem
import Testing

@testable import Watchdog

@Suite struct ContainerdProcessTests {
    @Test func onlyARefusedConnectionMeansThatContainerdIsNotRunning() throws {
        let directory: String = try Directory.createTemporary("watchdog", in: "/tmp")
        defer { try? Directory.removeFlat(directory) }
        try Directory.replaceFile(directory + "/stale", [])
        var stopped = ContainerdProcess(socket: directory + "/stale")
        #expect(try stopped.current() == nil)

        // A socket of another type fails the connection with EPROTOTYPE.
        let listener = try PacketSocket.listen(path: directory + "/other", mode: 0o600)
        defer { withExtendedLifetime(listener) {} }
        var unreachable = ContainerdProcess(socket: directory + "/other")
        #expect(throws: SystemError.self) { try unreachable.current() }
    }
}
