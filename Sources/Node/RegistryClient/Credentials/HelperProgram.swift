import Glibc
import LinuxSystem

/// Runs a program that returns credentials: a Docker credential helper or a kubelet plugin.
package enum HelperProgram {
    /// Limit of the program's output in bytes.
    static let maxOutput: Int = 65_536

    /// Returns the status as waitpid(2) gives it, and the standard output. Blocks up to `timeout`, then kills the
    /// program. Without `environment` it inherits ours.
    package static func run(
        _ words: [String], environment: [String: String]? = nil, input: [UInt8], discardsErrors: Bool = false,
        timeout: Duration
    ) throws(RegistryError) -> (status: Int32, output: [UInt8]) {
        var runner = ProgramRunner(timeout: timeout, maxOutput: maxOutput)
        runner.environment = environment?.map { "\($0)=\($1)" }
        runner.input = input
        runner.errors = discardsErrors ? .discarded : .inherited
        do throws(SystemError) {
            let capture: ProgramRunner.Capture = try runner.run(words)
            if !capture.isTimedOut, !capture.isTruncated { return (capture.status, capture.output) }
        } catch {
            let reason = String(cString: strerror(error.errno))
            throw RegistryError(.credentials, "cannot run \(words[0]): \(reason) (errno \(error.errno))")
        }
        throw RegistryError(
            .credentials, "\(words[0]) took longer than \(timeout) or wrote more than \(maxOutput) bytes")
    }
}
