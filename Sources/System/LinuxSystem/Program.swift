import CLinux
import Glibc

/// Runs other programs to their end. Blocks the calling thread.
package enum Program {
    /// Directories of system programs. They are searched after PATH, since a user's PATH often lacks the sbin
    /// directories.
    package static let directories = [
        "/usr/local/sbin", "/usr/local/bin", "/usr/sbin", "/usr/bin", "/sbin", "/bin",
    ]
    /// Number of bytes that are kept of a program's output: its end, which has the reason of a failure.
    package static let maxOutput = 4096

    /// The way in which a program ended.
    package struct Outcome: Sendable {
        /// As waitpid(2) gives it; 0 is success.
        package let status: Int32
        /// The end of the program's output and errors, in one line and safe for a terminal.
        package let output: String

        /// `ended with status 1` or `was ended by signal 9`.
        package var how: String {
            status & 0x7F == 0 ? "exited with status \(status >> 8 & 0xFF)" : "was killed by signal \(status & 0x7F)"
        }
    }

    /// The program's path, or nil when it is not installed.
    package static func find(_ name: String) -> String? {
        let own = getenv("PATH").map { String(cString: $0) } ?? ""
        return (own.split(separator: ":").map(String.init) + directories).lazy.map { $0 + "/" + name }
            .first { access($0, X_OK) == 0 }
    }

    /// Starts `path` with `arguments` (without its own name) in a small, fixed environment and waits for its end. There
    /// is no deadline.
    package static func run(_ path: String, _ arguments: [String]) throws(SystemError) -> Outcome {
        let name = path.split(separator: "/").last.map(String.init) ?? path
        var runner = ProgramRunner(timeout: nil, maxOutput: maxOutput, keeping: .tail)
        runner.environment = environment
        runner.errors = .withOutput
        let capture: ProgramRunner.Capture = try runner.run([path] + arguments, name: name)
        return Outcome(status: capture.status, output: shown(capture.output))
    }

    /// The environment of system tools. It is small, since SOURCE_DATE_EPOCH or a locale must not change a program's results.
    package static let environment: [String] = [
        "LC_ALL=C", "TZ=UTC", "HOME=/", "PATH=" + directories.joined(separator: ":"),
    ]

    /// Starts a program, which is searched for in PATH unless its name has a slash. `streams` become its standard input,
    /// output and error; those left out are our own. Without `environment` it gets ours.
    package static func start(
        _ words: [String], name: String? = nil, environment: [String]? = nil, streams: [File] = []
    ) throws(SystemError) -> pid_t {
        var actions = posix_spawn_file_actions_t()
        posix_spawn_file_actions_init(&actions)
        defer { posix_spawn_file_actions_destroy(&actions) }
        for (number, file) in streams.enumerated() {
            posix_spawn_file_actions_adddup2(&actions, file.descriptor, Int32(number))
        }
        var attributes = posix_spawnattr_t()
        posix_spawnattr_init(&attributes)
        defer { posix_spawnattr_destroy(&attributes) }
        // The child handles all signals in the default way, even those that this program blocks or ignores.
        var all = sigset_t()
        sigfillset(&all)
        var none = sigset_t()
        sigemptyset(&none)
        posix_spawnattr_setsigdefault(&attributes, &all)
        posix_spawnattr_setsigmask(&attributes, &none)
        posix_spawnattr_setflags(&attributes, Int16(POSIX_SPAWN_SETSIGDEF | POSIX_SPAWN_SETSIGMASK))
        let arguments = ([name ?? words[0]] + words.dropFirst()).map { strdup($0) } + [nil]
        let variables = (environment ?? Environment.all.map { "\($0)=\($1)" }).map { strdup($0) } + [nil]
        defer { for pointer in arguments + variables { free(pointer) } }
        var child = pid_t()
        let code = posix_spawnp(&child, words[0], &actions, &attributes, arguments, variables)
        guard code == 0 else { throw SystemError(code, "posix_spawn", words[0]) }
        return child
    }

    /// Waits for the end of a child. Its process id stays reserved until `reap`.
    package static func waitForEnd(of child: pid_t) {
        var info = siginfo_t()
        while waitid(P_PID, id_t(child), &info, WEXITED | WNOWAIT) != 0, errno == EINTR {}
    }

    /// Waits for the end of a child and frees its process id. Returns its status as waitpid(2) gives it.
    @discardableResult
    package static func reap(_ child: pid_t) -> Int32 {
        var status: Int32 = 0
        while waitpid(child, &status, 0) < 0, errno == EINTR {}
        return status
    }

    private static func shown(_ bytes: [UInt8]) -> String {
        let text = bytes.map { $0 == 10 || (32...126).contains($0) ? $0 : UInt8(ascii: " ") }
        return String(decoding: text, as: UTF8.self).split(separator: "\n")
            .map { $0.split(separator: " ").joined(separator: " ") }.filter { !$0.isEmpty }.joined(separator: "; ")
    }
}
