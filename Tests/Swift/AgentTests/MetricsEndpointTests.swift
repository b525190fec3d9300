import AgentTelemetry
import Fetching
import LinuxSystem
import Logging
import PeerTestSupport
import Settings
import TestSupport
import Testing

@testable import Agent
@testable import AgentTestSupport

@Suite(.timeLimit(.minutes(1))) struct MetricsEndpointTests {
    @Test func itsPortIsHandedToTheGateOncePerConnection() async throws {
        let directory = try TemporaryDirectory()
        let gate = try FakeGate(path: directory.path + "/gate.sock")
        let logger = Logger(label: "test") { _ in SwiftLogNoOpLogHandler() }
        let client = try GateClient(
            path: gate.path, arena: try Arena(slotSize: 4096, slotCount: 1), fetchQueue: FetchEventQueue(),
            logger: logger)
        defer { client.stop() }
        let port = try Ports.free()
        let endpoint = MetricsEndpoint(
            AgentSettings.ListenAddress(host: "127.0.0.1", port: Int(port)), metrics: AgentMetrics(), logger: logger)
        let retainer = PortRetainer([endpoint.servedPort], gate: client, logger: logger)
        await endpoint.run(gate: client, obstacle: { _ in nil }, announcement: { nil }, onShortage: {})
        #expect(endpoint.port == Int(port))

        // Without a connection, nothing counts as sent.
        await retainer.update()
        try client.start()
        #expect(await client.isBack(within: .seconds(20)))
        await retainer.update()
        let first = gate.keptPorts
        await retainer.update()
        #expect(first.count == 1 && gate.keptPorts.elementsEqual(first, by: ===))

        await endpoint.stop()
        #expect(try !LoopbackListener.answers(port))
    }
}
