import PeerNetwork
import PeerTestSupport
import Settings
import TestSupport
import Testing

@testable import Agent
@testable import Cluster

/// Several agents in one cluster, each with a gate in memory, and one real registry with one image.
struct SeededCluster {
    struct Node {
        let fixture: AgentFixture
        let settings: AgentSettings
        let agent: AgentRuntime
        let cluster: ClusterNode
    }

    let origin: AgentFixture
    let image: TestImage
    private let authority: TestAuthority
    private let seedPort: UInt16

    init(imageSeed: UInt64) async throws {
        origin = try AgentFixture()
        var random = SeededGenerator(seed: imageSeed)
        image = try await TestImage.push(
            random.bytes(2 << 20), to: "\(origin.host)/test/app:1", compressed: false, chunkSize: 64 << 10,
            host: origin.host)
        authority = try await TestAuthority.make()
        seedPort = try Ports.free()
    }

    /// Runs an agent during `body`. Node 0 is the seed, and keeps its state from one run to the next.
    func run(
        node number: Int, without downloads: [AgentFixture.Download] = [], hasBlobFiles: Bool = false,
        isHolder: Bool = false, _ change: (inout AgentSettings) throws -> Void = { _ in },
        _ body: (Node) async throws -> Void
    ) async throws {
        let fixture = number == 0 ? origin : try AgentFixture()
        if hasBlobFiles { fixture.gate.giveBlobFiles() }
        let files = try await authority.files("node-\(number)", force: true, isHolder: isHolder)
        let port = number == 0 ? seedPort : try Ports.free()
        var settings = fixture.settings(without: downloads)
        settings.cluster.listen = AgentSettings.ListenAddress(host: "127.0.0.1", port: Int(port))
        settings.cluster.advertise = "127.0.0.1:\(port)"
        settings.cluster.seeds = "127.0.0.1:\(seedPort)"
        settings.cluster.certFile = files.certificate
        settings.cluster.keyFile = files.key
        settings.cluster.caFile = files.bundle
        settings.cluster.trustDomain = "\(authority.trustDomain)"
        try change(&settings)
        try await fixture.run(settings, others: number == 0 ? [] : [origin.host]) { [settings] agent in
            let cluster = try #require(agent.cluster)
            try #require(await Wait.eventually(.seconds(60)) { number == 0 || !cluster.isAlone })
            try await body(Node(fixture: fixture, settings: settings, agent: agent, cluster: cluster))
        }
    }
}
