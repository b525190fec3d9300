import ChunkCore
import Installer
import NodePlan
import Testing

@testable import NodeTestSupport

/// Which installed releases the installer replaces.
@Suite struct UpgradePolicyTests {
    /// A node with containers, whose installed chunkgate prints `version`, and a pod with other programs.
    private func node(running version: String) async throws -> ModelNode {
        let node = try ModelNode(.kubeadm)
        try await node.run()
        node.version = "next"
        node.hasContainers = true
        node.change = { $0.gateRelease = ReleaseNumber("chunkgate \(version)\n") }
        return node
    }

    @Test(arguments: [previousRelease, chunkdVersion, "0.10.0", "1.0.0-rc.1", "damaged"])
    func aRecentReleaseIsReplacedWhileItRuns(version: String) async throws {
        let node = try await node(running: version)
        var steps: [Step] = []
        node.onStep = { steps.append($0) }
        #expect(try await node.run() == .done)
        #expect(node.active[Units.gate] == "next" && steps.contains(.reload(Units.gate)))
    }

    @Test(arguments: ["0.1.0", "0.4.0", "0.4.12"], [false, true])
    func anOlderReleaseInUseIsLeftAlone(version: String, hasOnlyVolumes: Bool) async throws {
        let node = try await node(running: version)
        node.hasContainers = !hasOnlyVolumes
        node.hasVolumes = hasOnlyVolumes
        node.stepsLeft = 0
        let failure = try await node.run().failure
        #expect(failure.contains("chunkd \(version) is running") && failure.contains("to \(previousRelease) first"))
    }

    @Test func anOlderReleaseOnADrainedNodeEndsBeforeItIsReplaced() async throws {
        let node = try await node(running: "0.4.0")
        node.hasContainers = false
        node.onStep = { [unowned node] step in
            if case .installProgram = step { #expect(node.active[Units.gate] == nil) }
        }
        #expect(try await node.run() == .done)
        #expect(node.active[Units.gate] == "next" && node.active[Units.snapshotter] == "next")
    }

    @Test func aLaterFormatIsRefusedAlsoWhenNothingRuns() async throws {
        let node = try ModelNode(.kubeadm)
        node.change = { $0.storedFormat = storedFormat + 1 }
        node.stepsLeft = 0
        #expect(try await node.run().failure.contains("in format \(storedFormat + 1)"))
        node.change = { $0.storedFormat = storedFormat }
        node.stepsLeft = .max
        #expect(try await node.run() == .done)
    }
}
