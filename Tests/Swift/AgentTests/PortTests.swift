import ChunkCore
import ControlAPI
import Glibc
import LinuxSystem
import PeerNetwork
import PeerTestSupport
import Settings
import Telemetry
import TestSupport
import Testing

@testable import Agent
@testable import AgentTelemetry
@testable import Cluster
@testable import AgentTestSupport
@testable import PullTestSupport

/// A port that another process has stops nothing but what is served there.
@Suite(.timeLimit(.minutes(2))) struct PortTests {
    @Test func aTakenPortEndsNothingAndIsServedWhenItIsFree() async throws {
        let fixture = try AgentFixture()
        let authority = try await TestAuthority.make()
        let files = try await authority.files("node")
        let ports = try (0..<5).map { _ in try Ports.free() }
        var others = try ports.map { try LoopbackListener.listen($0) }
        let settings = fixture.settings { settings in
            func address(_ port: UInt16) -> AgentSettings.ListenAddress {
                AgentSettings.ListenAddress(host: "127.0.0.1", port: Int(port))
            }
            settings.metricsAddress = address(ports[0])
            settings.cluster.listen = address(ports[1])
            settings.cluster.certFile = files.certificate
            settings.cluster.keyFile = files.key
            settings.cluster.caFile = files.bundle
            settings.cluster.trustDomain = "\(authority.trustDomain)"
            settings.mirror.enabled = true
            settings.mirror.registries = [fixture.host]
            settings.mirror.listen = address(ports[2])
            settings.hub.listen = address(ports[3])
            settings.mirror.serviceListen = address(ports[4])
            settings.mirror.serviceRegistries = [fixture.host]
        }
        try await fixture.run(settings) { runtime in
            let serving = runtime.metrics.serving
            for port in ServedPort.Name.allCases {
                #expect(serving.listening[port.rawValue].value == 0, "\(port)")
                #expect(serving.listenErrors[port.rawValue].value >= 1, "\(port)")
            }
            // The agent works: it has its gate and answers its tools.
            let reply = try await ControlClient(socketPath: settings.controlSocket).version()
            #expect(reply.version == chunkdVersion)
            others = []
            let areServed = await off {
                Wait.until(.seconds(30)) {
                    ServedPort.Name.allCases.allSatisfy { serving.listening[$0.rawValue].value == 1 }
                }
            }
            #expect(areServed)
            for port in ports { #expect(try LoopbackListener.answers(port)) }
        }
        #expect(others.isEmpty)
        for port in ports { #expect(try !LoopbackListener.answers(port)) }
    }

    @Test func chunkgateIsGivenThePortsToKeep() async throws {
        let fixture = try AgentFixture()
        let port = try Ports.free()
        let settings = fixture.settings {
            $0.metricsAddress = AgentSettings.ListenAddress(host: "127.0.0.1", port: Int(port))
        }
        try await fixture.run(settings) { _ in
            let gate = fixture.gate
            #expect(await off { Wait.until(.seconds(20)) { gate.keptPorts.count == 1 } })
        }
        // chunkd has ended, and no other process can take its port.
        #expect(throws: SystemError.self) { try LoopbackListener.listen(port) }
    }
}
