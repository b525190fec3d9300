import ArgumentParser
import Concurrency
import ControlAPI
import Settings

struct DoctorCommand: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "doctor", abstract: "Check this node, and suggest a fix for each problem.",
        discussion: """
            EXAMPLES:
              chunkctl doctor
              chunkctl doctor -o json | jq '.checks[] | select(.status != "ok")'

            Run it as root: some checks need it. Each registry that is configured, or has images on this node, is \
            tested with chunkd's credentials. Exits 1 when a check fails.
            """)

    @OptionGroup var common: CommonOptions

    func run() async throws {
        let settings = try common.settings()
        async let agent = Self.agentChecks(ControlClient(socketPath: settings.controlSocket))
        let own: [DoctorCheck] =
            try await OwnThread.run { Self.nodeChecks(settings) }
            + settings.warnings.map { DoctorCheck(name: "configuration", status: .warn, found: $0) }
            + DockerCheck.run()
        let checks: [DoctorCheck] = own + (await agent)
        try Console.show(DoctorReply(checks: checks), as: common.output) { Self.text(checks) }
        if checks.contains(where: { $0.status == .fail }) { throw ExitCode(ToolError.Exit.failed.rawValue) }
    }

    private static func nodeChecks(_ settings: AgentSettings) -> [DoctorCheck] {
        settings.mirror.isOnly ? RelayReport.read() : NodeCheckRelay.fetch() ?? NodeChecks.all(settings: settings)
    }

    static func agentChecks(_ client: ControlClient) async -> [DoctorCheck] {
        do throws(ControlError) {
            let version = try await client.version()
            let reached = DoctorCheck(name: "chunkd", status: .ok, found: "version \(version.version)")
            return [reached] + (try await client.doctor().checks)
        } catch {
            return [DoctorCheck(name: "chunkd", status: .fail, found: error.message, advice: error.hint)]
        }
    }

    static func text(_ checks: [DoctorCheck]) -> String {
        let rows = checks.map { [$0.status.rawValue, $0.name, $0.found] }
        let table = Table.render(header: ["STATUS", "CHECK", "FOUND"], rows: rows)
        let advice = checks.filter { $0.status != .ok && !$0.advice.isEmpty }.map { "\($0.name): \($0.advice)" }
        return advice.isEmpty ? table : table + "\n\nWhat to do:\n" + advice.map { "  " + $0 }.joined(separator: "\n")
    }
}
