import Concurrency
import Glibc
import LinuxSystem

/// `chunkd pod NAME`: the small programs of the chart's pods. The image has an entry point `/usr/bin/NAME` for most.
/// The chart configures them with environment variables, and they are no public interface.
package enum ChartProgram: String, CaseIterable, Sendable {
    case agentStart = "agent-start"
    case hook = "chart-hook"
    case test = "chart-test"
    case testRegistry = "test-registry"
    case certificate = "node-certificate"
    case labels = "node-labels"
    case serviceNames = "service-names"

    /// Runs the program that the first argument names. Never returns.
    package static func start(_ arguments: [String]) -> Never {
        StandardStreams.open()
        guard let program = arguments.first.flatMap(Self.init) else {
            StandardStreams.complain("usage: chunkd pod " + allCases.map(\.rawValue).joined(separator: "|"))
            _exit(2)
        }
        let (pod, rest) = (PodEnvironment(), Array(arguments.dropFirst()))
        let say: @Sendable (String) -> Void = { program.say($0) }
        ToleratedErrors.reportUnlessCancelled { say("\($0): \($1)") }
        do {
            switch program {
            case .agentStart: try AgentStart(pod: pod).execute(rest)
            case .certificate: try NodeCertificate.issue(in: pod)
            case .hook: try program.runUntilSignal { try await ChartHook(pod, say: say).run(rest) }
            case .test: try program.runUntilSignal { try await ChartTest(pod).run(say: say) }
            case .testRegistry: try program.runUntilSignal { try await TestRegistry(pod).run() }
            case .labels: try program.runUntilSignal { try await LabelReader(pod, say: say).follow() }
            case .serviceNames: try program.runUntilSignal { try await ServiceNames(pod: pod, say: say).follow() }
            }
        } catch { program.fail(error) }
        _exit(0)
    }

    /// Process 1 of a container ignores the signals that it does not handle.
    private func runUntilSignal(_ body: @escaping @Sendable () async throws -> Void) throws {
        signal(SIGPIPE, SIG_IGN)
        let signals = try Signals(blocking: [SIGTERM, SIGINT])
        Task.detached {
            do { try await body() } catch { fail(error) }
            _exit(0)
        }
        while try signals.wait().signals.isEmpty {}
        if ![.labels, .serviceNames, .testRegistry].contains(self) { throw ProgramError("interrupted") }
    }

    private func say(_ message: String) {
        // The output of `helm test` has been on standard output, without a prefix, in every release.
        if self == .test {
            StandardStreams.write(message + "\n", to: STDOUT_FILENO)
        } else {
            StandardStreams.complain("\(rawValue): \(message)")
        }
    }

    private func fail(_ error: any Error) -> Never {
        say(self == .test ? "FAILED: \(error)" : "\(error)")
        _exit((error as? ProgramError)?.exitStatus ?? 1)
    }
}
