import HTTPServing
import HTTPTransfer
import LinuxSystem
import NIOPosix
import Synchronization
import Telemetry
import TestSupport
import Testing

@testable import ChartPrograms
@testable import IssuerTestSupport
@testable import Kubernetes

@Suite(.serialized, .timeLimit(.minutes(2))) struct ControllerTests {
    private final class Flag: Sendable { let isSet = Mutex(false) }

    @Test func itFollowsTheClusterAndRemovesATaintWhenTheAgentHasStarted() async throws {
        let cluster = FakeCluster()
        let api = try await FakeAPIServer(cluster: cluster)
        let (asked, started) = (Flag(), Flag())
        let startup: TelemetryServer.Page = { _ in
            asked.isSet.withLock { $0 = true }
            return started.isSet.withLock { $0 } ? (200, "ok\n") : (503, "not ready\n")
        }
        let agent = try await TelemetryServer.start(
            host: "127.0.0.1", port: 0, group: MultiThreadedEventLoopGroup.singleton, registry: MetricsRegistry(),
            pages: ["/startupz": startup], readiness: { .ready })
        for name in ["a", "b", "c"] { cluster.set("\(KubernetesNode.path)/\(name)", Fixture.node(name, taints: [])) }
        let variables = [
            "NAMESPACE": "chunkd", "AGENT_SELECTOR": "a=b", "AGENT_PORT": "\(agent.port)",
            "STARTUP_TAINTS": Fixture.taint, "TIMEOUT_SECONDS": "600",
        ]
        let controller = try Controller(
            PodEnvironment(variables: variables.merging(api.environment) { $1 }),
            serviceAccountDirectory: api.directory.path, logger: IssuerRig.logger)
        let port = Int(try Ports.free())
        let task = Task { try await controller.run(address: ("127.0.0.1", port)) }
        defer { task.cancel() }
        let client = TransferClient()
        func absent() async -> String? {
            let request = TransferRequest(url: "http://127.0.0.1:\(port)/absent?a,b,c,new")
            let result = try? await client.perform(request, sink: .collecting(limit: 1024))
            return result.map { String(decoding: $0.body, as: UTF8.self) }
        }
        try #require(await eventually { await absent() == "new\n" })

        cluster.set("\(FakeCluster.pods)/agent-new", Fixture.pod(on: "new"))
        cluster.set("\(KubernetesNode.path)/new", Fixture.node("new", taints: ["gpu", Fixture.taint]))
        try #require(await eventually { asked.isSet.withLock { $0 } })
        #expect(cluster.writes.isEmpty)
        started.isSet.withLock { $0 = true }
        try #require(await eventually { cluster.writes.count >= 2 })
        #expect(cluster.writes[0].hasPrefix("PATCH /api/v1/nodes/new ") && cluster.writes[0].contains("1"))
        #expect(cluster.writes[1].hasPrefix("POST /api/v1/namespaces/default/events "))
        #expect(cluster.writes[1].contains("ChunkdReady"))

        cluster.set("\(KubernetesNode.path)/a", nil)
        #expect(await eventually { await absent() == "a\n" })
        cluster.set("\(KubernetesNode.path)/b", nil, expiring: true)
        #expect(await eventually { await absent() == "a,b\n" }, "an expired watch leads to a new list")
        cluster.state.withLock { $0.isDown = true }
        #expect(await eventually { await absent() == "not ready\n" })
        cluster.state.withLock { $0.isDown = false }
        #expect(await eventually { await absent() == "a,b\n" })

        task.cancel()
        try await task.value
        await agent.stop()
        await api.server.stop()
    }

    @Test(arguments: [1, 7, 10_000]) func watchEventsSurviveAnySplit(size: Int) {
        let first = Fixture.node("a", metadata: #""resourceVersion":"5","#)
        let text = """
            {"type":"ADDED","object":\(first)}
            {"type":"BOOKMARK","object":{"metadata":{"resourceVersion":"9"}}}
            {"type":"ERROR","object":{"code":410,"message":"too old"}}
            {"type":"DELETED","object":\(first)}

            """
        let bytes = Array(text.utf8)
        var decoder = WatchDecoder<KubernetesNode>(version: "1")
        let events = stride(from: 0, to: bytes.count, by: size).flatMap {
            decoder.decode(Array(bytes[$0...].prefix(size)))
        }
        #expect(events.count == 1 && decoder.version == "9" && decoder.failure?.status == 410)
    }

    @Test func anEndlessWatchEventIsRefused() {
        var decoder = WatchDecoder<KubernetesNode>(version: "1")
        _ = decoder.decode(Array(repeating: 32, count: WatchDecoder<KubernetesNode>.maxLineBytes + 1))
        #expect(decoder.failure?.message.contains("more than") == true)
    }

    @Test func onlyTheAgentsOwnAnswerCountsAsStarted() throws {
        #expect(ControllerProtocol.answer(status: 200, body: Array("ok\n".utf8)) == .started)
        #expect(ControllerProtocol.answer(status: 200, body: Array("<html>".utf8)) == .unavailable("status 200"))
        #expect(ControllerProtocol.answer(status: 404, body: []) == .unavailable("status 404"))
        let node: KubernetesNode = try Fixture.decode(
            Fixture.node("a", metadata: #""creationTimestamp":"2026-03-01T12:00:05Z","#))
        #expect(node.metadata.created == 1_772_366_405)
    }
}
