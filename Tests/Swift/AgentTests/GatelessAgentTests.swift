import AgentTelemetry
import ControlAPI
import Logging
import RegistryClient
import Settings
import TestSupport
import Testing

@testable import Agent
@testable import Downloads
@testable import AgentTestSupport

@Suite(.timeLimit(.minutes(2))) struct GatelessAgentTests {
    @Test func aMirrorOnlyAgentIsHealthyAndAnswersEveryView() async throws {
        let fixture = try AgentFixture()
        defer { withExtendedLifetime(fixture) {} }
        let settings: AgentSettings = fixture.settings { settings in
            settings.mirror.enabled = true
            settings.mirror.isOnly = true
            settings.mirror.registries = ["*"]
            settings.mirror.listen.port = 0
        }
        let agent = try AgentRuntime(
            AgentRuntime.Configuration(settings: settings, registry: RegistryConfiguration()),
            logger: Logger(label: "test") { _ in SwiftLogNoOpLogHandler() })
        let running = Task { try await agent.run() }
        do {
            let stat: StatReply = try await agent.service.stat()
            #expect(stat.mirrorOnly == true && !stat.gateConnected && stat.derivedProblems.isEmpty)
            #expect(try await agent.service.images().images.isEmpty)
            #expect(try await agent.service.residency().images.isEmpty)
            _ = try await agent.service.faults()
            #expect(try await agent.service.doctor().checks.filter { $0.status == .fail } == [])
            let names: [String] = try await agent.service.doctor().checks.map(\.name)
            #expect(Set(names).isDisjoint(with: ["gate", "sources", "images", "integrity", "engine"]), "\(names)")
            let image: String = "a.example/app:1"
            let explained = await #expect(throws: ControlError.self) {
                try await agent.service.explain(ExplainRequest(subject: image))
            }
            let retained = await #expect(throws: ControlError.self) {
                try await agent.service.retain(RetainRequest(reference: image)) { _ in }
            }
            #expect(explained?.code == .unsupported && retained?.code == .unsupported)
            #expect(explained?.message == "this command is not available on a mirror-only node (mirror.only)")
            #expect(try await agent.service.doctor().checks.contains { $0.found.contains("cluster.tagFallback") })
            // The second is the registry of `helm test`.
            for host in ["b.example", "127.0.0.1:4716", "b.example", "127.0.0.1:4716"] {
                agent.metrics.observe(
                    .exchange(host: host, operation: .manifest, result: "status_5xx", bytes: 0, elapsed: .zero))
            }
            #expect(try await agent.service.stat().registryOutages?.map(\.host) == ["b.example"])
            for (result, warnings) in [("certificate", 1), ("unauthorized", 0)] {
                agent.metrics.observe(
                    .exchange(host: "a.example", operation: .manifest, result: result, bytes: 0, elapsed: .zero))
                #expect(try await agent.service.doctor().checks.filter { $0.name == "offload" }.count == warnings)
            }
        } catch { Issue.record(error) }
        agent.stop()
        try await running.value
    }
}
