import CLinux
import Glibc

/// Runs a program within limits of time and output, and captures the output.
///
/// The streams are memory files. With pipes, a daemon that the program leaves behind would get SIGPIPE.
package struct ProgramRunner: Sendable {
    /// The part of the output that is kept when it exceeds the limit.
    package enum Part: Sendable {
        /// The program is killed.
        case head
        /// The program continues.
        case tail
    }

    /// Where standard error goes.
    package enum Errors: Sendable { case captured, withOutput, inherited, discarded }

    package struct Capture: Sendable {
        /// As waitpid(2) gives it; 0 is success.
        package let status: Int32
        package let isTimedOut: Bool
        /// Whether the output exceeded its limit.
        package let isTruncated: Bool
        package let output: [UInt8]
        /// The last `maxErrorBytes` of standard error, if it was captured.
        package let errors: [UInt8]

        /// Nil after a signal.
        package var exitCode: Int32? { status & 0x7F == 0 ? status >> 8 & 0xFF : nil }
    }

    package static let maxErrorBytes: Int = 1 << 20
    /// Between two checks, a program can exceed its limits by what it writes in this time.
    private static let maxPollMicroseconds: useconds_t = 5000

    /// `NAME=VALUE`. Nil passes on our own environment.
    package var environment: [String]?
    package var input: [UInt8] = []
    package var errors: Errors = .captured
    private let timeout: Duration?
    private let maxOutput: Int
    private let part: Part

    package init(timeout: Duration?, maxOutput: Int, keeping part: Part = .head) {
        self.timeout = timeout
        self.maxOutput = maxOutput
        self.part = part
    }

    /// Blocks until the program has ended or been killed. `Program.start` describes the arguments.
    package func run(_ words: [String], name: String? = nil) throws(SystemError) -> Capture {
        let output = try File.memory(name: "output")
        let errorOutput = try File.memory(name: "errors")
        var streams: [File] = [try File.memory(name: "input"), output]
        try streams[0].writeAll(input, at: 0)
        switch errors {
        case .captured: streams.append(errorOutput)
        case .withOutput: streams.append(output)
        case .discarded: streams.append(try File(path: "/dev/null", flags: O_WRONLY))
        case .inherited: break
        }
        // If our parent ignored SIGCHLD, the kernel would discard the status.
        signal(SIGCHLD, SIG_DFL)
        let child: pid_t = try Program.start(words, name: name, environment: environment, streams: streams)
        let end: (status: Int32, isTimedOut: Bool) = try wait(for: child, output, errorOutput)
        return Capture(
            status: end.status, isTimedOut: end.isTimedOut, isTruncated: try output.size() > maxOutput,
            output: try output.bytes(part, limit: maxOutput),
            errors: try errorOutput.bytes(.tail, limit: Self.maxErrorBytes))
    }

    /// The child is reaped on every path.
    private func wait(
        for child: pid_t, _ output: File, _ errorOutput: File
    ) throws(SystemError) -> (status: Int32, isTimedOut: Bool) {
        func stop() -> Int32 {
            ProcessTree.kill(child)
            return Program.reap(child)
        }
        let start: Monotonic = .now
        var status: Int32 = 0
        var pause: useconds_t = 0
        while try retrying("waitpid", "", { waitpid(child, &status, WNOHANG) }) == 0 {
            let elapsed: Duration = .milliseconds(Monotonic.now.milliseconds(since: start))
            if let timeout, elapsed >= timeout { return (stop(), true) }
            do throws(SystemError) {
                if part == .head, try output.size() > maxOutput { return (stop(), false) }
                if part == .tail { try output.discard(allButLast: maxOutput) }
                try errorOutput.discard(allButLast: Self.maxErrorBytes)
            } catch {
                _ = stop()
                throw error
            }
            pause = min(pause + 500, Self.maxPollMicroseconds)
            usleep(pause)
        }
        return (status, false)
    }
}

extension File {
    fileprivate func bytes(_ part: ProgramRunner.Part, limit: Int) throws(SystemError) -> [UInt8] {
        let size = Int(try size())
        let count: Int = min(size, limit)
        return try bytes(at: part == .head ? 0 : UInt64(size - count), count: count)
    }

    fileprivate func discard(allButLast count: Int) throws(SystemError) {
        let excess = Int(try size()) - count
        if excess > 0 { try retrying("fallocate") { clinux_punch(descriptor, 0, off_t(excess)) } }
    }
}
