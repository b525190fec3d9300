import Installer
import NodePlan
import Testing

@testable import NodeTestSupport

/// Kills the installer before each of its steps, with and without a boot.
@Suite struct InterruptionTests {
    /// What is interrupted, and on which node.
    struct Story: Sendable, CustomTestStringConvertible {
        var testDescription: String
        var isInstalled = true
        var prepare: @Sendable (ModelNode) -> Void = { _ in }
        var action = DesiredState.Action.install
        var variables: [String: String] = [:]
        var restarts: Int
    }

    static let stories = [
        Story(testDescription: "installation", isInstalled: false, variables: ["CSI": "true"], restarts: 1),
        Story(testDescription: "rejection", isInstalled: false, prepare: { $0.rejects = true }, restarts: 2),
        Story(
            testDescription: "broken chunksnap", isInstalled: false, prepare: { $0.isSnapshotterBroken = true },
            restarts: 2),
        Story(testDescription: "upgrade", prepare: { $0.version = "newer" }, restarts: 0),
        Story(testDescription: "another socket", variables: ["SNAPSHOTTER_SOCKET": "/run/other.sock"], restarts: 1),
        Story(testDescription: "leaving", prepare: { $0.hasLazy = true }, variables: ["LEAVING": "true"], restarts: 1),
        // One restart ends the creation of containers on chunkd, and the other unloads it.
        Story(testDescription: "removal", prepare: { $0.hasLazy = true }, action: .remove(byTimer: true), restarts: 2),
    ]

    private func node(_ story: Story, _ layout: Layout) async throws -> ModelNode {
        let node = try ModelNode(layout)
        if story.isInstalled { try await node.run() }
        story.prepare(node)
        node.restarts = 0
        return node
    }

    private func isInterrupted(_ node: ModelNode, after steps: Int, _ body: () async throws -> Void) async throws
        -> Bool
    {
        node.stepsLeft = steps
        defer { node.stepsLeft = .max }
        do { try await body() } catch is ModelNode.Interruption { return true }
        return false
    }

    @Test(arguments: stories, [Layout.kubeadm, .gke, .cos, .minikube, .k3s])
    func theNextRunFinishes(story: Story, layout: Layout) async throws {
        let whole = try await node(story, layout)
        let ending = try await whole.run(story.action, story.variables)
        #expect(whole.restarts == story.restarts)
        var interruptions = 0
        for boots in [false, true] {
            for steps in 0... {
                let node = try await node(story, layout)
                let place: Comment = "after \(steps) steps\(boots ? " and a boot" : "")"
                guard try await isInterrupted(node, after: steps, { try await node.run(story.action, story.variables) })
                else { break }
                interruptions += 1
                if boots { node.boot() }
                try await node.settle()
                try #require(node.startsPods, place)
                // The node has nothing left that would go on with the removal, or with leaving.
                let isGone = node.disk[Paths.enabling(Units.lease)] == nil
                if isGone, boots, !layout.volatile.isEmpty, story.action != .install || !story.variables.isEmpty {
                    continue
                }
                if story.action == .install || !isGone {
                    #expect(try await node.run(story.action, story.variables) == ending, place)
                }
                #expect(node.startsPods && node.settings == whole.settings && node.hasLazy == whole.hasLazy, place)
                #expect(node.isLabeled == (node.settings?.isDefault == true), place)
                // A node that has lost its units at the boot must be restarted again.
                #expect(
                    node.restarts <= story.restarts + (boots && !layout.volatile.isEmpty ? max(1, story.restarts) : 0),
                    place)
                #expect(node.persistent == whole.persistent, place)
                if story.action == .install { #expect(node.active == whole.active, place) }
            }
        }
        #expect(interruptions > 20)
    }

    /// A silent shim postpones each restart in turn, including a rollback.
    @Test(arguments: stories.filter { $0.restarts > 0 }, [Layout.kubeadm, .k3s])
    func aPostponedRestartFollowsLater(story: Story, layout: Layout) async throws {
        let whole = try await node(story, layout)
        let ending = try await whole.run(story.action, story.variables)
        for done in 0..<story.restarts {
            let node = try await node(story, layout)
            node.beforeStep = { [unowned node] step in
                guard case .restartContainerd = step, node.restarts == done else { return nil }
                return .wait("silent")
            }
            for _ in 0..<2 {
                #expect(try await node.run(story.action, story.variables) == .waiting("silent"), "after \(done)")
            }
            node.beforeStep = { _ in nil }
            #expect(try await node.run(story.action, story.variables) == ending, "after \(done)")
            #expect(node.restarts == story.restarts && node.startsPods && node.persistent == whole.persistent)
        }
    }

    /// At a boot, containerd fails with settings that it had accepted. No pod can help.
    @Test(arguments: [Layout.kubeadm, .k3s], [true, false])
    func theSettlerBringsContainerdBack(layout: Layout, isContainerdsFault: Bool) async throws {
        for boots in [false, true] {
            for steps in 0... {
                let node = try ModelNode(layout)
                try await node.run()
                (node.rejects, node.isSnapshotterBroken) = (isContainerdsFault, !isContainerdsFault)
                node.boot()
                let wasInterrupted = try await isInterrupted(node, after: steps, node.settle)
                if boots { node.boot() }
                try await node.settle()
                #expect(node.startsPods && node.settings == nil, "after \(steps) steps")
                (node.rejects, node.isSnapshotterBroken) = (false, false)
                #expect(!node.said.contains { $0.contains("has started without") })
                #expect(try await node.run() == .done && node.settings?.isDefault == true)
                #expect(node.said.contains { $0.contains("has started without") })
                guard wasInterrupted else {
                    #expect(steps > 5)
                    break
                }
            }
        }
    }
}
