internal import Glibc
package import LinuxSystem

/// The watchdog's notice to chunksnap that chunkd has been gone for longer than a restart takes. It is an empty file.
package struct AgentAbsence: Sendable {
    private let path: String

    package init(runDirectory: String) { path = runDirectory + "/agent-absent" }

    package var isDeclared: Bool { Directory.exists(path) }

    package func declare() throws(SystemError) {
        // chunkd may create entries in this directory, so nothing that exists is opened.
        if !isDeclared { _ = try File(path: path, flags: O_WRONLY | O_CREAT | O_EXCL) }
    }

    package func withdraw() { unlink(path) }
}
