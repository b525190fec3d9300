import NodePlan
import Testing

@testable import Installer

@Suite struct UnreadableFileTests {
    private let missing = NodeFiles(root: "/nonexistent/chunkd-node")
    /// Every lookup fails with ENAMETOOLONG, also for root.
    private let unreadable = NodeFiles(root: "/" + String(repeating: "x", count: 5000))

    private func observer(_ files: NodeFiles) throws -> NodeObserver {
        NodeObserver(desired: try DesiredState(.install, variables: [:]), files: files)
    }

    @Test func aMissingFileIsNoError() throws {
        #expect(try missing.checkedText("/file") == nil && missing.checkedNames("/directory").isEmpty)
        _ = try missing.unitText(.standard)
        let node = try observer(missing)
        #expect(node.leaseAge == nil)
        #expect(!node.hasVolumes(in: "/kubelet"))
        #expect(node.isUnused(state: "/state"))
    }

    @Test func anUnreadableFileIsAnError() {
        #expect(throws: (any Error).self) { try unreadable.checkedText("/file") }
        #expect(throws: (any Error).self) { try unreadable.checkedNames("/directory") }
        #expect(throws: (any Error).self) { try unreadable.unitText(.standard) }
    }

    @Test func anUnreadableGenerationIsNoLossAndHidesNone() {
        let paths: [NodePart: String] = [.containerd: "good", .ledger: "good", .programs: "good", .gate: "/bad"]
        let generations = Generations(paths) { try $0 == "good" ? "OWN=3\nCOMMON=3\n" : unreadable.checkedText($0) }
        #expect(generations.behind == [.agent])
    }

    @Test func theLastListOfIndexersGetsEachDistrustedKeyOnce() {
        let expected = "distrust A\nCA\ndistrust B\n"
        for list in ["distrust A\nCA", expected] {
            #expect(HostMachine.list(list, distrusting: "distrust A\ndistrust B\n") == Array(expected.utf8))
        }
    }

    @Test(arguments: [true, false]) func unreadableProvidersAreNotTakenForNone(isDirectory: Bool) {
        #expect(missing.providerFiles(at: "/config", isDirectory: isDirectory) == [:])
        #expect(unreadable.providerFiles(at: "/config", isDirectory: isDirectory) == nil)
    }

    @Test func whatCannotBeReadCountsAsInUse() throws {
        let node = try observer(unreadable)
        #expect(node.leaseAge == 0)
        #expect(node.hasVolumes(in: "/kubelet"))
        #expect(!node.isUnused(state: "/state"))
    }
}
