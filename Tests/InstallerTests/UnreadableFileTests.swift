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

    @Test func whatCannotBeReadCountsAsInUse() throws {
        let node = try observer(unreadable)
        #expect(node.leaseAge == 0)
        #expect(node.hasVolumes(in: "/kubelet"))
        #expect(!node.isUnused(state: "/state"))
    }
}
