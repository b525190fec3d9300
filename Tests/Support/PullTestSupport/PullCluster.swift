import Gossip
import PeerTestSupport
import RegistryClient
import Synchronization
import TestSupport
import Testing

@testable import Cluster

/// Starts and stops the nodes of a cluster in this process.
struct PullCluster {
    let directory: TemporaryDirectory

    init() throws { directory = try TemporaryDirectory(prefix: "chunkd-pull") }

    /// Nodes of one cluster that see each other.
    func with(
        _ count: Int, _ registry: RegistryFixture, credential: RegistryCredential? = nil,
        _ body: ([PullRig]) async throws -> Void
    ) async throws {
        let authority = try await TestAuthority.make()
        let ports = try (0..<count).map { _ in try Ports.free() }
        var rigs: [PullRig] = []
        var result = Result<Void, any Error>.success(())
        do {
            for (number, port) in ports.enumerated() {
                rigs.append(
                    try await PullRig(
                        registry.host, directory: directory.path + "/\(number)", credential: credential,
                        try await authority.files("node-\(number)"), authority.trustDomain, port: port, seed: ports[0]))
            }
            let nodes = rigs
            let areTogether = await off {
                Wait.until(.seconds(30)) {
                    nodes.allSatisfy { $0.cluster.view.state.withLock { $0.membership.counts.alive } == count }
                }
            }
            try #require(areTogether, "the nodes do not find each other")
            try await body(nodes)
        } catch { result = .failure(error) }
        for rig in rigs { try await rig.stop() }
        try result.get()
    }

    static func isKnown(_ node: PullRig, to other: PullRig) async -> Bool {
        await off {
            Wait.until(.seconds(20)) {
                node.cluster.partTable.providers.contains { other.cluster.knowsCompleteCopy(of: $0.parts.id) }
            }
        }
    }
}
