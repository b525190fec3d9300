import Concurrency
import Glibc
import LinuxSystem

/// A program that chunkctl runs for its user, with chunkctl's own standard input, output and error.
package final class ChildProcess: Sendable {
    private let pid: pid_t
    /// Its exit status once it has ended. From then on another process may have its process id.
    private let status = Monitor<Int32?>(nil)

    /// Time between SIGTERM and SIGKILL.
    private static let timeout = Duration.seconds(10)

    private init(pid: pid_t) { self.pid = pid }

    /// Starts a program, which is searched for in PATH.
    package static func start(_ arguments: [String]) throws -> ChildProcess {
        let pid: pid_t
        do throws(SystemError) { pid = try Program.start(arguments) } catch {
            throw ToolError("system", "cannot run \(arguments[0]): \(String(cString: strerror(error.errno)))")
        }
        let child = ChildProcess(pid: pid)
        try Thread.start("child") { child.reap() }
        return child
    }

    private func reap() {
        // The process is not reaped yet, so that no other process gets its id before the lock is held.
        Program.waitForEnd(of: pid)
        status.update { status in
            let raw = Program.reap(pid)
            // As in a shell, this is 128 plus the signal's number.
            status = raw & 0x7F == 0 ? raw >> 8 & 0xFF : 128 + raw & 0x7F
        }
    }

    /// Waits for the end and returns the exit status, 128 and more for a signal. Ends the program when the task is
    /// cancelled.
    package func wait() async -> Int32 {
        await withTaskCancellationHandler {
            // This has a thread of its own, since it may take long. Without a thread it is not possible to wait,
            // and the recording goes on until it is interrupted.
            (try? await OwnThread.run { [status] in status.wait { $0 } ?? 0 }) ?? 127
        } onCancel: {
            end()
        }
    }

    /// Sends SIGTERM, and SIGKILL when that is not enough.
    private func end() {
        send(SIGTERM)
        Task {
            // If the sleep is cancelled, SIGKILL comes early. Once the process has ended it has no effect.
            try? await Task.sleep(for: Self.timeout)
            send(SIGKILL)
        }
    }

    private func send(_ number: Int32) { status.withLock { if $0 == nil { kill(pid, number) } } }
}
