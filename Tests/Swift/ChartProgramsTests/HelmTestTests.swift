import ChunkCore
import HTTPServing
import HTTPTransfer
import LinuxSystem
import OCISpec
import PeerTestSupport
import Telemetry
import TestSupport
import Testing

@testable import ChartPrograms
@testable import IssuerTestSupport

private typealias Deliveries = TestRegistry.Deliveries

private let chartVariables: [String: String] = [
    "RELEASE": "chunkd", "NAMESPACE": "chunkd", "USE": "nothing", "PEERS": "true", "EVERY_REGISTRY": "true",
    "HOSTS_DIR": "/etc/containerd/certs.d", "AGENTS": "a=b", "PULL_POD_NAME": "pull",
    "PULL_POD": "@NODE@ @SEED@ @IMAGE@",
]

/// The message of the error; empty without one.
private func failure(_ body: () async throws -> Void) async -> String {
    do { try await body() } catch { return "\(error)" }
    return ""
}

@Suite struct PullProofTests {
    private struct Run {
        var pulls: [(seed: String, node: String)] = []
        var lines: [String] = []
        var failure: String = ""
    }

    private static let fromRegistry = TestPod.Outcome.pulled(Deliveries(layerToAgent: TestImage.fileBytes + 1536))
    private static let fromPeer = TestPod.Outcome.pulled(Deliveries(layerToAgent: 4096))
    private static let bypass = TestPod.Outcome.pulled(Deliveries(layerToContainerd: 1, configToContainerd: 1))

    private func agent(_ node: String, isMirrorOnly: Bool = true, metrics: String = "") -> TestedRelease.Agent {
        TestedRelease.Agent(
            pod: "agent-\(node)", node: node, isMirrorOnly: isMirrorOnly, report: AgentReport(metrics: metrics))
    }

    private func run(
        _ agents: [TestedRelease.Agent], _ outcomes: [TestPod.Outcome], _ variables: [String: String] = [:]
    ) async throws -> Run {
        var run = Run()
        let proof = PullProof(
            release: try TestedRelease(PodEnvironment(variables: chartVariables.merging(variables) { $1 })),
            pull: { seed, node in
                run.pulls.append((seed, node))
                return try #require(outcomes.dropFirst(run.pulls.count - 1).first)
            }, say: { run.lines.append($0) })
        let message: String = await failure { try await proof.run(on: agents) }
        run.failure = message
        return run
    }

    @Test func theSecondNodeGetsTheSameNewImageFromTheFirst() async throws {
        let agents = ["c", "b", "a"].map { agent($0) }
        let first: Run = try await run(agents, [Self.fromRegistry, Self.fromPeer])
        #expect(first.failure == "" && first.pulls.map(\.node) == ["a", "b"])
        #expect(first.lines.last == "ok: b got the layer from a peer")
        let second: Run = try await run(agents, [Self.fromRegistry, Self.fromPeer])
        #expect(first.pulls[0].seed == first.pulls[1].seed && first.pulls[0].seed != second.pulls[0].seed)
    }

    @Test func aSingleNodeOnlyHasToReachChunkd() async throws {
        let run: Run = try await run([agent("a")], [Self.fromRegistry])
        #expect(run.failure == "" && run.lines == ["ok: a pull on a reached chunkd"])
    }

    @Test func aMissedPeerFailsOnlyInEveryRound() async throws {
        let agents = [agent("a"), agent("b")]
        let late: Run = try await run(agents, [Self.fromRegistry, Self.fromRegistry, Self.fromRegistry, Self.fromPeer])
        #expect(late.failure == "" && Set(late.pulls.map(\.seed)).count == 2)
        let never: Run = try await run(agents, Array(repeating: Self.fromRegistry, count: 2 * PullProof.maxRounds))
        #expect(never.failure.hasPrefix("b got the layer from the registry, although a had it"))
        #expect(never.failure.hasSuffix("kubectl -n chunkd exec agent-b -- chunkctl peers"))
    }

    @Test func aBypassNamesTheNodeAndTheStep() async throws {
        let served: String = #"chunkd_mirror_requests_total{kind="blob",result="ok"} 3"#
        let run: Run = try await run([agent("a", metrics: served), agent("b")], [Self.fromRegistry, Self.bypass])
        #expect(run.failure.hasPrefix("on b, containerd pulled the test's image without chunkd"))
        #expect(run.failure.contains(#"config_path to "/etc/containerd/certs.d" alone"#))
        #expect(run.failure.contains("systemctl restart containerd"))
    }

    @Test func theSnapshotterMustUseTheMirrorToo() async throws {
        let outcome = TestPod.Outcome.pulled(Deliveries(layerToAgent: TestImage.fileBytes, configToContainerd: 1))
        let agents = [agent("a", isMirrorOnly: false)]
        #expect(try await run(agents, [outcome]).failure.hasSuffix("exec agent-a -- chunkctl doctor"))
        #expect(try await run(agents, [outcome], ["EVERY_REGISTRY": "false"]).failure == "")
    }

    @Test(arguments: [["HOSTS_DIR": ""], ["EVERY_REGISTRY": "false"]])
    func aMirrorOfSomeRegistriesMustHaveBeenUsed(variables: [String: String]) async throws {
        #expect(try await run([agent("a")], [Self.bypass], variables).failure.contains("kubectl run"))
        let used = agent("b", metrics: #"chunkd_mirror_requests_total{kind="blob",result="ok"} 3"#)
        let run: Run = try await run([agent("a"), used], [Self.bypass], variables)
        #expect(run.failure == "" && run.lines.count == 1 && run.lines[0].hasPrefix("skipped: "))
    }

    @Test func suspectsAndBothModesAreTested() {
        let agents = [
            agent("a"), agent("b"), agent("c", isMirrorOnly: false),
            agent("d", metrics: "chunkd_mirror_bypassed_pulls 1"),
            agent("e", metrics: "chunkd_mirror_bypassed_pulls 2"),
        ]
        let order = PullProof.order(agents)
        #expect(order.agents.map(\.node) == ["d", "e", "c", "a", "b"] && order.count == 3)
    }

    @Test func aFullNodeIsPassedOverButProvesNothing() async throws {
        let full = TestPod.Outcome.rejected("out of pods")
        let agents = ["a", "b", "c"].map { agent($0) }
        #expect(try await run(agents, [full, Self.fromRegistry, Self.fromPeer]).failure == "")
        #expect(try await run(agents, [full, Self.fromRegistry, full]).failure.hasPrefix("too few nodes"))
        #expect(
            try await run(agents, [.failed("no space")]).failure.hasPrefix("a cannot run the test's image: no space"))
    }
}

@Suite(.serialized, .timeLimit(.minutes(2))) struct ChartTestTests {
    private static let pullPod: String = FakeCluster.pods + "/pull"

    private let cluster = FakeCluster()
    private let root: TemporaryDirectory
    private let api: FakeAPIServer

    init() async throws {
        root = try TemporaryDirectory()
        api = try await FakeAPIServer(cluster: cluster)
        let account: String = root.path + "/var/run/secrets/kubernetes.io"
        _ = try await blocking { [shared = root.path + "/shared"] in try Command.run("mkdir", "-p", account, shared) }
        try Directory.link(account + "/serviceaccount", to: api.directory.path)
    }

    private func pod(_ variables: [String: String]) -> PodEnvironment {
        PodEnvironment(
            variables: chartVariables.merging(variables) { $1 }.merging(api.environment) { $1 }, root: root.path)
    }

    /// Runs the test against agents that all have these metrics, and returns its failure.
    private func test(
        agents: Int, members: Int? = nil, isConnected: Bool = true, isMirrorOnly: Bool = true, state: String = "done",
        reason: String = "",
        _ variables: [String: String] = [:]
    ) async throws -> String {
        let metrics = MetricsRegistry()
        metrics.gauge("chunkd_gate_connected", "Connected.").set(isConnected ? 1 : 0)
        metrics.gauges("chunkd_cluster_members", "Members.", labels: [MetricLabel("state", upTo: 1)])["alive"].set(
            members ?? agents)
        let info = metrics.gauges(
            "chunkd_installer_info", "Outcome.",
            labels: [MetricLabel("state", upTo: 2), MetricLabel("reason", upTo: 2)])
        info["failed", "earlier"].set(0)
        info[state, reason].set(1)
        let server = try await TelemetryServer.start(
            host: "127.0.0.1", port: 0, group: EventLoops.metrics, registry: metrics
        ) { .ready }
        let mark: String = #""annotations":{"chunkd.dev/mirror-only":"\#(isMirrorOnly)"},"#
        for node in 0..<agents {
            cluster.set("\(FakeCluster.pods)/\(node)", Fixture.pod(on: "n\(node)", metadata: mark))
        }
        var test = try ChartTest(pod(variables.merging(["METRICS_PORT": "\(server.port)"]) { $1 }))
        (test.timeout, test.grace) = (state == "incomplete" ? .seconds(3600) : .zero, .zero)
        let message: String = await failure { try await test.run { _ in } }
        await server.stop()
        return message
    }

    @Test func anIncompleteNodeFailsWithItsReason() async throws {
        let reason: String = #"containerd reads no hosts files: set config_path = "/etc/a\b", and restart it"#
        let message: String = try await test(agents: 1, state: "incomplete", reason: reason)
        #expect(message.hasPrefix("n0: the node's setup is incomplete: \(reason)\n"))
        #expect(cluster.writes.isEmpty)
    }

    @Test func everyAgentIsExamined() async throws {
        #expect(try await test(agents: 51, state: "waiting").hasSuffix("and 31 more nodes"))
    }

    @Test func anInstallationThatSharesNothingNamesItsUpgrade() async throws {
        let upgrade: String = "helm upgrade chunkd CHART -n chunkd --reset-then-reuse-values --set "
        #expect(try await test(agents: 0).hasPrefix("no agent runs"))
        #expect(try await test(agents: 2, isMirrorOnly: false).hasSuffix(upgrade + "mirrorOnly=true"))
        #expect(try await test(agents: 2, ["PEERS": "false"]).contains(upgrade + "certificates.mode=issuer"))
        #expect(try await test(agents: 2, isMirrorOnly: false, ["USE": "some"]) == "")
        #expect(cluster.writes.isEmpty)
    }

    @Test func anAgentNeedsItsGateAndItsPeers() async throws {
        let lonely: String = try await test(agents: 2, members: 1)
        #expect(lonely.hasPrefix("n0: the agent sees 1 of 2 nodes"))
        let alone: String = try await test(agents: 2, isConnected: false)
        #expect(alone.hasPrefix("n0: the agent is not connected"))
    }

    @Test(arguments: [
        (
            #""phase":"Succeeded","containerStatuses":[{"name":"pull","state":{"terminated":{"exitCode":0,"message":"#
                + #""{\"layerToAgent\":1,\"layerToContainerd\":2,\"configToContainerd\":3}"}}}],"#,
            TestPod.Outcome.pulled(Deliveries(layerToAgent: 1, layerToContainerd: 2, configToContainerd: 3))
        ),
        (#""phase":"Succeeded","#, .failed("its pod has left no report")),
        (#""phase":"Failed","message":"out of pods","#, .rejected("out of pods")),
        (
            #""containerStatuses":[{"name":"pull","state":{"waiting":{"reason":"ErrImagePull","message":"no"}}}],"#,
            .failed("no")
        ),
        (
            #""initContainerStatuses":[{"name":"registry","lastState":{"terminated":{"message":"port"}}}],"#,
            .failed("its registry has ended: port")
        ),
    ])
    func thePodIsDeletedAfterEveryOutcome(status: String, outcome: TestPod.Outcome) async throws {
        cluster.set(Self.pullPod, Fixture.pod(on: "a", status: status))
        let puller = try TestPod(pod([:]), client: try pod([:]).client(), podsPath: FakeCluster.pods)
        #expect(try await puller.pull(seed: "1f", on: "a") == outcome)
        let creation: String = "POST \(FakeCluster.pods) a 1f \(TestImage(seed: "1f").reference)"
        #expect(cluster.writes == ["DELETE \(Self.pullPod) ", creation, "DELETE \(Self.pullPod) "])
    }

    @Test func theImageIsValidAndFollowsFromItsSeed() async throws {
        let image = TestImage(seed: "1")
        #expect(image.reference == TestImage(seed: "1").reference)
        #expect(image.layer.digest != TestImage(seed: "2").layer.digest)
        let index: ImageIndex = try Fixture.decode(String(decoding: image.index.bytes, as: UTF8.self))
        #expect(index.manifests.map(\.digest) == image.manifests.map(\.digest))
        for (manifest, config) in zip(image.manifests, image.configs) {
            let parsed = try OCIImage(
                manifest: try Fixture.decode(String(decoding: manifest.bytes, as: UTF8.self)), config: config.bytes)
            #expect(parsed.layers.map(\.diffID) == [image.layer.digest])
        }
        let directory: String = root.path
        try Directory.replaceFile(directory + "/layer.tar", image.layer.bytes)
        _ = try await blocking { try Command.run("tar", "-C", directory, "-xf", directory + "/layer.tar") }
        let file: [UInt8] = try File(path: directory + "/data", flags: 0).contents(limit: 1 << 20)
        #expect(file == Array(image.layer.bytes[512..<512 + TestImage.fileBytes]))
    }

    @Test func theRegistryRecordsWhoGotWhat() async throws {
        let (environment, image) = (pod(["SEED": "1"]), TestImage(seed: "1"))
        let server: HTTPServer = try await TestRegistry(environment).start(port: 0)
        let client = TransferClient()
        func get(_ path: String, as name: String, range: String? = nil, _ method: TransferRequest.Method = .get)
            async throws -> TransferResult
        {
            let request = TransferRequest(
                method, url: "http://127.0.0.1:\(server.port)/v2/chunkd-test/\(path)",
                headers: [("User-Agent", name)] + (range.map { [("Range", "bytes=" + $0)] } ?? []))
            return try await client.perform(request, sink: .collecting(limit: 1 << 20))
        }
        let (layer, config) = ("blobs/\(image.layer.digest)", "blobs/\(image.configs[0].digest)")
        #expect(try await get("manifests/\(image.index.digest)", as: "containerd/2").body == image.index.bytes)
        #expect(try await get(layer, as: "chunkd/1", range: "512-521").body == Array(image.layer.bytes[512...521]))
        #expect(try await get(layer, as: "containerd/2", .head).head.status == 200)
        #expect(try await get(layer, as: "containerd/2").body == image.layer.bytes)
        for name in ["chunkd/1", "containerd/2"] { #expect(try await get(config, as: name).head.status == 200) }
        #expect(try await get(layer, as: "chunkd/1", range: "999999-").head.status == 416)
        #expect(try await get("blobs/\(image.index.digest)", as: "chunkd/1").head.status == 404)
        let sent: Deliveries = try Fixture.decode(environment.text(of: TestRegistry.deliveriesFile) ?? "")
        #expect(
            sent
                == Deliveries(
                    layerToAgent: 10, layerToContainerd: image.layer.bytes.count,
                    configToContainerd: image.configs[0].bytes.count))
        await client.shutDown()
        await server.stop()
    }
}
