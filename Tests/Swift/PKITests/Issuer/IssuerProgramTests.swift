import FoundationEssentials
import Glibc
import HTTPServing
import HTTPTransfer
import LinuxSystem
import TestSupport
import Testing

@testable import IssuerTestSupport

/// The three roles of the real program, as the chart runs them.
@Suite(.serialized, .timeLimit(.minutes(3))) struct IssuerProgramTests {
    private struct Pod {
        let process: ProcessFixture
        let state: String
        let peerPort: UInt16
        let metricsPort: UInt16

        func get(_ path: String) async -> (status: Int, text: String) {
            await Self.send(TransferRequest(url: "http://127.0.0.1:\(metricsPort)\(path)"))
        }

        func certificateCheck() async -> String { await check("certificate") }

        func check(_ name: String) async -> String {
            struct Reply: Decodable { let checks: [[String: String]] }
            let reply: Reply? = try? JSONDecoder().decode(Reply.self, from: Data(await control("doctor").utf8))
            return reply?.checks.first { $0["name"] == name }?["found"] ?? ""
        }

        func control(_ route: String) async -> String {
            await Self.send(
                TransferRequest(url: "http://chunkd/v1/" + route, unixSocketPath: state + "-run/control.sock")
            )
            .text
        }

        private static let client: TransferClient = TransferClient()

        private static func send(_ request: TransferRequest) async -> (status: Int, text: String) {
            let result: TransferResult? = try? await client.perform(request, sink: .collecting(limit: 1 << 20))
            return (result?.head.status ?? 0, String(decoding: result?.body ?? [], as: UTF8.self))
        }
    }

    private struct Cluster {
        let api: FakeAPIServer
        let host: String
        let directory: TemporaryDirectory
        let issuerPort: UInt16
        let seedPort: UInt16

        init(host: String) async throws {
            api = try await FakeAPIServer(host: host)
            self.host = host
            directory = try TemporaryDirectory(prefix: "chunkd-issuer")
            chmod(directory.path, 0o755)
            (issuerPort, seedPort) = (try Ports.free(), try Ports.free())
        }

        func address(_ port: UInt16) -> String { host.contains(":") ? "[\(host)]:\(port)" : "\(host):\(port)" }

        /// Every pod listens on the IPv4 wildcard, as by default.
        func start(
            _ name: String, port: UInt16, _ arguments: [String], settings: [String: String] = [:],
            environment: [String: String]? = nil
        ) throws -> Pod {
            let state: String = "\(directory.path)/\(name)"
            let metricsPort: UInt16 = try Ports.free()
            let common: [String: String] = [
                "CHUNKD_STATE_DIR": state, "CHUNKD_RUN_DIR": state + "-run",
                "CHUNKD_METRICS_ADDRESS": "127.0.0.1:\(metricsPort)", "CHUNKD_CLUSTER_LISTEN": "0.0.0.0:\(port)",
                "CHUNKD_CLUSTER_ADVERTISE": host,
            ]
            return Pod(
                process: try ProcessFixture(
                    [Programs.path("chunkd"), "--user", "nobody"] + arguments,
                    environment: common.merging(settings) { $1 }.merging(environment ?? api.environment) { $1 },
                    logFile: state + ".log"),
                state: state, peerPort: port, metricsPort: metricsPort)
        }

        func startIssuer() throws -> Pod {
            try start(
                "issuer", port: issuerPort, ["--role", "issuer", "--service-account-dir", api.directory.path],
                settings: [
                    "CHUNKD_ISSUER_SECRET": "chunkd/ca", "CHUNKD_ISSUER_CONFIG_MAP": "chunkd/ca",
                    "CHUNKD_ISSUER_NODE_ACCOUNT": "chunkd/agent", "CHUNKD_ISSUER_INDEXER_ACCOUNT": "chunkd/indexer",
                ])
        }

        func startClient(
            _ node: String, account: String, _ arguments: [String] = [], environment: [String: String]? = nil
        ) throws -> Pod {
            // The path of a unix socket is limited to 107 bytes.
            let name: String = String(node.prefix(16))
            let identity: String = "\(directory.path)/\(name)/agent/identity"
            let token: String = try directory.write(name + ".token", api.token(account: account, node: node))
            let settings: [String: String] = [
                "CHUNKD_ISSUER_ADDRESS": address(issuerPort), "CHUNKD_ISSUER_TOKEN_FILE": token,
                "CHUNKD_CLUSTER_CA_FILE": directory.path + "/ca.crt", "CHUNKD_CLUSTER_SEEDS": address(seedPort),
                "CHUNKD_CLUSTER_CERT_FILE": identity + "/tls.crt", "CHUNKD_CLUSTER_KEY_FILE": identity + "/tls.key",
                "CHUNKD_INDEXER_CERT_FILE": identity + "/signer.crt",
                "CHUNKD_INDEXER_KEY_FILE": identity + "/signer.key",
            ]
            return try start(name, port: try Ports.free(), arguments, settings: settings, environment: environment)
        }

        /// Forwards each connection to a random pod, as kube-proxy does.
        func startSeed(_ pods: [Pod]) throws -> ProcessFixture {
            let script: String = """
                import asyncio, random, sys
                host, port, *backends = sys.argv[1:]
                async def copy(reader, writer):
                    while data := await reader.read(65536): writer.write(data)
                    writer.close()
                async def forward(reader, writer):
                    other = await asyncio.open_connection(host, random.choice(backends))
                    await asyncio.gather(copy(reader, other[1]), copy(other[0], writer), return_exceptions=True)
                async def main(): await (await asyncio.start_server(forward, host, port)).serve_forever()
                asyncio.run(main())
                """
            return try ProcessFixture(
                ["python3", "-c", script, host, "\(seedPort)"] + pods.map { "\($0.peerPort)" },
                logFile: directory.path + "/seed.log")
        }

        func mountBundle() throws {
            try Directory.replaceFile(
                directory.path + "/ca.crt", Array(try #require(api.publishedBundle).utf8), mode: 0o644)
        }
    }

    @Test(arguments: ["127.0.0.1", "::1"])
    func podsStartBeforeTheIssuerAndFormAClusterThroughOneAddress(host: String) async throws {
        let cluster: Cluster = try await Cluster(host: host)
        let names: [String] = ["node-1", "node-2", "node-3." + String(repeating: "long", count: 15)]
        let agents: [Pod] = try names.map { try cluster.startClient($0, account: "agent") }
        let indexer: Pod = try cluster.startClient("indexer", account: "indexer", ["--role", "indexer"])
        let seed: ProcessFixture = try cluster.startSeed(agents)
        defer { for process in agents.map(\.process) + [indexer.process, seed] { process.stop() } }
        for agent in agents {
            try #require(
                await eventually { await agent.certificateCheck().contains("has not arrived yet") },
                "\(agent.process.log)")
        }
        // The control socket is opened before this port.
        #expect(await eventually { await agents[0].get("/startupz").status == 503 })
        try #require(await eventually { await indexer.get("/livez").status == 200 }, "\(indexer.process.log)")
        #expect(await indexer.get("/readyz").text.contains("waiting for the issuer"))

        let issuer: Pod = try cluster.startIssuer()
        defer { issuer.process.stop() }
        try #require(await eventually { await issuer.get("/readyz").status == 200 }, "\(issuer.process.log)")
        #expect(!Directory.exists(issuer.state), "the issuer needs no writable directory")
        try cluster.mountBundle()
        for agent in agents {
            try #require(
                await eventually { await agent.get("/metrics").text.contains(#"cluster_members{state="alive"} 3"#) },
                "\(agent.process.log)")
            #expect(await agent.certificateCheck().hasPrefix("valid, for node-"))
        }
        try #require(await eventually { await indexer.get("/readyz").status == 200 }, "\(indexer.process.log)")

        #expect(await eventually { agents[0].process.log.contains("startup complete") })
        #expect(await agents[0].get("/startupz").text == "not ready: no connection to chunkgate\n")

        for pod in agents + [indexer, issuer] {
            #expect(!pod.process.log.contains("signature-"), "tokens are never logged")
            pod.process.signal(SIGTERM)
        }
        for pod in agents + [indexer, issuer] {
            #expect(await eventually { pod.process.poll() != nil } && pod.process.poll() == 0, "\(pod.process.log)")
        }
        await cluster.api.server.stop()
    }

    @Test func doctorReportsAnIssuerAndAnIndexerThatAreGone() async throws {
        let cluster = try await Cluster(host: "127.0.0.1")
        let issuer = try cluster.startIssuer()
        let indexer = try cluster.startClient("indexer", account: "indexer", ["--role", "indexer"])
        let agent = try cluster.startClient(
            "node-1", account: "agent",
            environment: cluster.api.environment.merging(["CHUNKD_INDEXER_ADDRESS": cluster.address(indexer.peerPort)])
            { $1 })
        defer { for pod in [issuer, indexer, agent] { pod.process.stop() } }
        try #require(await eventually { await issuer.get("/readyz").status == 200 }, "\(issuer.process.log)")
        try cluster.mountBundle()
        for (name, pod) in [("indexer", indexer), ("issuer", issuer)] {
            try #require(await eventually { await agent.check(name) == "responds" }, "\(agent.process.log)")
            pod.process.stop()
            #expect(await agent.check(name).hasPrefix("cannot reach the \(name)"))
        }
        await cluster.api.server.stop()
    }

    @Test func aVanishedMemberIsAProblemUntilItsNodeIsDeleted() async throws {
        let cluster = try await Cluster(host: "127.0.0.1")
        let objects = FakeCluster()
        let api = try await FakeAPIServer(cluster: objects)
        for name in ["a", "b"] { objects.set("/api/v1/nodes/\(name)", Fixture.node(name, taints: [])) }
        let variables = ["NAMESPACE": "chunkd", "AGENT_SELECTOR": "a=b", "AGENT_PORT": "1", "TIMEOUT_SECONDS": "600"]
        let controller = try cluster.start(
            "controller", port: 1, ["--role", "controller", "--service-account-dir", api.directory.path],
            environment: variables.merging(api.environment) { $1 })
        let issuer = try cluster.startIssuer()
        let service = ["CONTROLLER_SERVICE": "c", "C_PORT": "tcp://127.0.0.1:\(controller.metricsPort)"]
        let agents = try ["a", "b"].map { try cluster.startClient($0, account: "agent", environment: service) }
        let seed = try cluster.startSeed([agents[0]])
        defer { for process in (agents + [controller, issuer]).map(\.process) + [seed] { process.stop() } }
        try #require(await eventually { await issuer.get("/readyz").status == 200 }, "\(issuer.process.log)")
        try cluster.mountBundle()
        try #require(await eventually { await agents[0].check("peers") == "2 nodes in the cluster" })
        #expect(await eventually { await agents[0].check("controller") == "responds" }, "\(controller.process.log)")

        agents[1].process.signal(SIGKILL)
        try #require(await eventually { await agents[0].control("cluster").contains(#""reason":"dead""#) })
        #expect(await agents[0].check("peers (unreachable)").hasPrefix("b at "))
        objects.set("/api/v1/nodes/b", nil)
        #expect(await eventually { await agents[0].control("cluster").contains(#""unanswered":[]"#) })
        #expect(await agents[0].check("peers") == "this is the only node")
        let peers = await agents[0].control("peers")
        #expect(peers.contains(#""state":"left""#) && peers.contains(#""problems":[]"#))
        await api.server.stop()
        await cluster.api.server.stop()
    }

    @Test func theIndexerExitsAfterAChangeOfTheCA() async throws {
        let cluster: Cluster = try await Cluster(host: "127.0.0.1")
        let indexer: Pod = try cluster.startClient("indexer", account: "indexer", ["--role", "indexer"])
        var issuer: Pod = try cluster.startIssuer()
        defer { for pod in [indexer, issuer] { pod.process.stop() } }
        try #require(await eventually { await issuer.get("/readyz").status == 200 }, "\(issuer.process.log)")
        try cluster.mountBundle()
        try #require(await eventually { await indexer.get("/readyz").status == 200 }, "\(indexer.process.log)")

        issuer.process.stop()
        cluster.api.setSecret([:])
        issuer = try cluster.startIssuer()
        try #require(await eventually { await issuer.get("/readyz").status == 200 }, "\(issuer.process.log)")
        try cluster.mountBundle()
        #expect(await eventually { indexer.process.poll() != nil }, "\(indexer.process.log)")
        #expect(indexer.process.log.contains("the CA has changed"))
        await cluster.api.server.stop()
    }
}
