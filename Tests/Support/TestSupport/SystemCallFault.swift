import Glibc
import LinuxSystem

/// Lets a system call of another process fail, or kills the process just before it, by strace(1). So tests reach
/// moments that chance meets once in a million runs.
///
/// Only threads that are waiting when this begins are sure to be caught from their next system call on.
package final class SystemCallFault: Sendable {
    package enum Effect: Sendable {
        /// The call does nothing and fails with the errno of this name.
        case error(String)
        /// The call is not made: the whole process dies before it.
        case kill
        /// The call waits until `end`.
        case stall

        fileprivate var words: String {
            switch self {
            case .error(let name): "error=\(name)"
            case .kill: "signal=SIGKILL"
            case .stall: "delay_enter=600000000"
            }
        }
    }

    private let scratch: ScratchDirectory
    private let tracer: ProcessFixture

    /// Affects the `number`-th of these calls, and no later one, in each thread whose name begins with `threads`.
    package convenience init(
        _ effect: Effect, at number: Int = 1, of calls: [String], inThreads threads: String, of process: pid_t
    ) throws {
        let ids = try Directory.names("/proc/\(process)/task").filter { id in
            let name = (try? readProcFile("/proc/\(process)/task/\(id)/comm")) ?? []
            return String(decoding: name, as: UTF8.self).hasPrefix(threads)
        }
        guard !ids.isEmpty else { throw FixtureError("process \(process) has no thread \(threads)") }
        try self.init(effect, at: number, of: calls, targets: ids.flatMap { ["-p", $0] }, attachments: ids.count)
    }

    /// The same for the calls on one file, in all threads, including those that start later.
    package convenience init(
        _ effect: Effect, at number: Int = 1, of calls: [String], onFile path: String, of process: pid_t
    ) throws {
        try self.init(effect, at: number, of: calls, targets: ["-f", "-P", path, "-p", "\(process)"], attachments: 1)
    }

    private init(_ effect: Effect, at number: Int, of calls: [String], targets: [String], attachments: Int) throws {
        let set = calls.joined(separator: ",")
        scratch = try ScratchDirectory("strace")
        let tracer = try ProcessFixture(
            ["strace", "-e", "trace=\(set)", "-e", "inject=\(set):\(effect.words):when=\(number)"]
                + targets, logFile: scratch.appending("log"))
        self.tracer = tracer
        let isReady = Wait.until(.seconds(20)) {
            tracer.poll() != nil || tracer.log.split(separator: "\n").count { $0.contains(" attached") } >= attachments
        }
        guard isReady, tracer.poll() == nil else { throw FixtureError("strace: \(tracer.log)") }
    }

    /// Whether the call has failed.
    package var hasFailed: Bool { tracer.log.contains("(INJECTED)") }

    /// Whether a thread has reached one of the calls.
    package var isReached: Bool { tracer.log.contains("(") }

    /// The number of calls that threads have reached.
    package var callCount: Int { tracer.log.split(separator: "\n").count { $0.contains("(") } }

    /// Stops affecting calls.
    package func end() { tracer.stop() }
}
