import LinuxSystem

/// A frozen file system, on which no write can begin (fsfreeze(8)): from `init` until `thaw`, or until the last
/// reference is released.
///
/// A separate program thaws it after a minute, so that a test that dies leaves no machine where writers hang.
package final class Freeze: Sendable {
    private let path: String
    private let scratch: ScratchDirectory
    private let command: ProcessFixture
    private let watchdog: ProcessFixture
    /// Writes that wait for the thaw. No signal ends them before.
    private let probes = Monitor<[ProcessFixture]>([])

    /// Begins to freeze the file system at `path`. The freeze is complete only when all present writes have ended.
    package init(_ path: String) throws {
        self.path = path
        scratch = try ScratchDirectory("freeze")
        let script = "import os, time; time.sleep(60); os.execvp('fsfreeze', ['fsfreeze', '-u', '\(path)'])"
        watchdog = try ProcessFixture(["python3", "-c", script], logFile: scratch.appending("watchdog.log"))
        command = try ProcessFixture(["fsfreeze", "-f", path], logFile: scratch.appending("log"))
    }

    deinit { thaw() }

    /// Whether it is frozen; throws when it cannot be.
    package func isComplete() throws -> Bool {
        guard let status = command.wait(atMost: .zero) else { return false }
        guard status == 0 else { throw FixtureError("fsfreeze \(path): \(command.log)") }
        return true
    }

    /// Whether a new write waits. It does so even before the freeze is complete, while that waits for present writes.
    package func holdsWrites() throws -> Bool {
        let probe = try ProcessFixture(["touch", path + "/probe"], logFile: scratch.appending("probe.log"))
        probes.update { $0.append(probe) }
        // On a busy machine a probe may be slow only because it has not run yet.
        return probe.wait(atMost: .milliseconds(300)) == nil
            && TemporaryDirectory.text(of: "/proc/\(probe.pid)/stat").contains("(touch) D")
    }

    /// Lets writes go on. Does nothing when it is not frozen.
    package func thaw() {
        _ = try? Command("fsfreeze", ["-u", path]).run()
        watchdog.stop()
    }
}
