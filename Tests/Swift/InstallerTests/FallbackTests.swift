import Installer
import NodePlan
import Testing

@testable import NodeTestSupport

/// Starts of containerd that lack some or all of chunkd's settings.
@Suite struct FallbackTests {
    private func nodeWithContainers(_ layout: Layout = .kubeadm) async throws -> ModelNode {
        let node = try ModelNode(layout)
        try await node.run()
        (node.hasContainers, node.hasLazy, node.restarts) = (true, true, 0)
        return node
    }

    @Test(arguments: [Layout.kubeadm, .k3s], ["", "/bin", "/bin/chunkgate-host", "/settings", "/containerd"])
    func thePodRestoresLostPrograms(layout: Layout, lost: String) async throws {
        let node = try await nodeWithContainers(layout)
        let before = node.persistent
        _ = try await node.perform(.remove([node.paths.directory + lost]))
        (node.active, node.hasContainers) = ([:], false)
        node.startContainerd()
        #expect(node.startsPods && node.applied == nil)
        #expect(try await node.run() == .done && node.startsPods && node.settings?.isDefault == true)
        #expect(node.persistent == before && node.restarts == 1)
    }

    @Test func settingsThatFailBelowContainersAreBypassedAndThenRejected() async throws {
        let node = try await nodeWithContainers()
        node.rejects = true
        node.startContainerd()
        try await node.settle()
        #expect(node.startsPods && node.applied == nil && !node.hasLazy && node.restarts == 1)
        #expect(!node.isLabeled)
        for _ in 0..<2 { #expect(try await node.run() == .finished(.incomplete) && node.restarts == 3) }
        #expect(node.startsPods && node.disk[node.platform.dropIn] == nil)
    }

    @Test func settingsThatEveryStartIgnoresAreTriedTwice() async throws {
        let node = try ModelNode(.kubeadm)
        node.afterStart = { [unowned node] in node.applied = nil }
        for _ in 0..<2 { #expect(try await node.run().failure.contains("did not accept") && node.restarts == 2) }
    }

    @Test func aFailureThatOutlastsTheRollbackIsNoRejection() async throws {
        let node = try ModelNode(.kubeadm)
        node.afterStart = { [unowned node] in node.health = .broken }
        #expect(try await node.run() == .finished(.incomplete) && node.restarts == 2)
        node.afterStart = {}
        node.startContainerd()
        #expect(try await node.run() == .done && node.settings?.isDefault == true)
    }

    /// Release 0.3.0 dropped the snapshotter beside such a runtime.
    @Test func containersGetTheirSnapshotterBack() async throws {
        let node = try await nodeWithContainers()
        node.config = try Layout(name: "", settings: "[RUNTIME.containerd.runtimes.kata]\nsnapshotter = 'nydus'")
            .config()
        node.applied = nil
        for _ in 0..<2 { #expect(try await node.run() == .finished(.incomplete) && node.restarts == 1) }
        #expect(node.settings?.isDefault == false && !node.hasLazy)
    }
}
