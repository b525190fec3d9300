import NodePlan
import Testing

@testable import NodeTestSupport

/// chunksnap has no privileges, and its unit hides the home directories.
@Suite struct SandboxTests {
    private func dropIn(_ variables: [String: String], closed: String? = nil) async throws -> [String] {
        var layout = Layout.kubeadm
        layout.variables = variables
        let node = try ModelNode(layout)
        node.change = { $0.closedDirectory = closed }
        try #require(try await node.run() == .done)
        let text = try #require(node.disk[Paths.podDropIn(Units.snapshotter)])
        return text.split(separator: "\n").map(String.init).filter { line in
            ["ProtectHome", "Temporary", "Bind"].contains { line.hasPrefix($0) }
        }
    }

    @Test func theUsualPathsNeedNoException() async throws { #expect(try await dropIn([:]).isEmpty) }

    @Test func itReachesThePathsOfContainerOptimizedOS() async throws {
        let variables = ["HOST_DIR": "/home/kubernetes/bin/chunkd", "STATE_DIR": "/var/lib/containerd/chunkd"]
        #expect(
            try await dropIn(variables) == [
                "ProtectHome=tmpfs", "TemporaryFileSystem=/var/lib/containerd:ro",
                "BindReadOnlyPaths=/home/kubernetes/bin/chunkd/bin",
                "BindPaths=-/var/lib/containerd/chunkd/snapshotter",
            ])
    }

    @Test func itReachesItsLedgerBelowAnyClosedDirectory() async throws {
        #expect(
            try await dropIn(["STATE_DIR": "/data/a/chunkd"], closed: "/data") == [
                "ProtectHome=tmpfs", "TemporaryFileSystem=/data:ro", "BindPaths=-/data/a/chunkd/snapshotter",
            ])
    }
}
