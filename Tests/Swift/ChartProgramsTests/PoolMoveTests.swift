import Testing

@testable import ChartPrograms
@testable import IssuerTestSupport

@Suite struct PoolMoveTests {
    /// The node `a` moves, and `b` stays.
    private func move(_ pods: String...) throws -> PoolMove {
        var move = PoolMove(nodes: ["a"])
        for pod in pods + [Fixture.pod(on: "b")] { move.note(try Fixture.decode(pod)) }
        return move
    }

    @Test func onlyTheNodesThatMoveLeaveAndTheUpgradeWaitsForThem() throws {
        let leaving = #""annotations":{"chunkd.dev/leaving":"true"},"#
        let ready = #""containerStatuses":[{"name":"gate","ready":true}],"#
        #expect(try move(Fixture.pod(on: "a", status: ready)).outdated == ["agent-a"])
        #expect(try !move().isOver(desired: 2))
        let completing = try move(Fixture.pod(on: "a", metadata: leaving))
        #expect(completing.outdated.isEmpty && !completing.isOver(desired: 2))
        #expect(try move(Fixture.pod(on: "a", metadata: leaving, status: ready)).isOver(desired: 2))
    }

    @Test func theEndOfRegistryAccessWaitsForEveryAgentThatWorks() throws {
        var move = PoolMove(nodes: ["a", "b", "c"], .endOfRegistryAccess)
        let stopping = Fixture.pod(on: "c", metadata: #""deletionTimestamp":"2026-01-01T00:00:00Z","#)
        for pod in [Fixture.pod(on: "a", isReady: true), Fixture.pod(on: "b"), stopping] {
            move.note(try Fixture.decode(pod))
        }
        #expect(move.outdated == ["agent-a"] && move.waiting == ["a", "c"])
    }

    @Test(arguments: [true, false]) func onlyAgentsWithRegistryAccessCanLoseIt(hasAccess: Bool) throws {
        let set: DaemonSet = try Fixture.decode(
            """
            {"metadata":{"name":"chunkd"},"spec":{"selector":{"matchLabels":{}},"template":{"spec":{"initContainers":[{},
            {"env":[{"name":"NODE"},{"name":"CONTAINERD_REGISTRY_ACCESS","value":"\(hasAccess)"}]}]}}}}
            """)
        #expect(PoolMove.Change.endOfRegistryAccess.affects(set) == hasAccess)
    }

    @Test func aMirrorOnlyNodeDelaysNoHook() throws {
        let pod = Fixture.pod(on: "a", metadata: #""annotations":{"chunkd.dev/mirror-only":"true"},"#)
        #expect(try move(pod).isOver(desired: 1))
        #expect(NodeWait(for: .left).progress(of: try Fixture.decode(pod)) == .done)
        #expect(AgentReport(metrics: "chunkd_gate_connected 0\nchunkd_mirror_only 1\n").isConnected)
    }
}
