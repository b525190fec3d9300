import Glibc
import LinuxSystem
import TestSupport
import Testing

@Suite struct ProgramRunnerTests {
    private let runner = ProgramRunner(timeout: .seconds(60), maxOutput: 8)

    @Test func inputEnvironmentAndStatusArePassed() throws {
        var runner = runner
        runner.input = Array("1234\n".utf8)
        runner.environment = ["MORE=5678"]
        let capture = try runner.run(["sh", "-c", "read line; printf $line$MORE; exit 3"])
        #expect(capture.output == Array("12345678".utf8) && capture.exitCode == 3)
        #expect(!capture.isTruncated && !capture.isTimedOut)
    }

    @Test(arguments: [(ProgramRunner.Errors.captured, "a", "b"), (.withOutput, "ab", ""), (.discarded, "a", "")])
    func errorsGoWhereRequested(_ destination: ProgramRunner.Errors, _ output: String, _ errors: String) throws {
        var runner = runner
        runner.errors = destination
        let capture = try runner.run(["sh", "-c", "printf a; printf b >&2"])
        #expect(capture.output == Array(output.utf8) && capture.errors == Array(errors.utf8))
    }

    @Test func tooMuchOutputEndsTheProgram() throws {
        let capture = try runner.run(["sh", "-c", "printf 123456789; exec tail -f /dev/null"])
        #expect(capture.output == Array("12345678".utf8) && capture.isTruncated && !capture.isTimedOut)
    }

    @Test func theTailsOfLongStreamsAreKept() throws {
        let capture = try ProgramRunner(timeout: .seconds(60), maxOutput: 7, keeping: .tail)
            .run(["sh", "-c", "seq 300000; seq 300000 >&2"])
        #expect(capture.output == Array("300000\n".utf8) && capture.isTruncated && capture.exitCode == 0)
        #expect(capture.errors.count == ProgramRunner.maxErrorBytes && capture.errors.first != 0)
    }

    @Test func aProgramIsKilledAtItsTimeout() throws {
        let capture = try ProgramRunner(timeout: .milliseconds(10), maxOutput: 8).run(["tail", "-f", "/dev/null"])
        #expect(capture.isTimedOut && capture.exitCode == nil)
    }

    @Test func aMissingProgramIsAnError() {
        #expect(throws: SystemError(ENOENT, "posix_spawn", "/no/such")) { try runner.run(["/no/such"]) }
    }

    @Test func descendantsAreKilledToo() async throws {
        let capture = try runner.run(["sh", "-c", "(sleep 100 & printf '%08d.' $!; wait) & wait"])
        let process = try #require(Int(String(decoding: capture.output, as: UTF8.self)))
        let hasEnded: Bool = await Wait.eventually(.seconds(30)) {
            ((try? readProcFile("/proc/\(process)/cmdline")) ?? []).isEmpty
        }
        #expect(hasEnded)
    }

    @Test func aProgramStaysInTheGroupThatHasTheTerminal() throws {
        let capture = try runner.run(["cut", "-d", " ", "-f", "5", "/proc/self/stat"])
        #expect(capture.output == Array("\(getpgrp())\n".utf8))
    }
}
