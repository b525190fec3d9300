import ChunkCore
import ClusterSimulator
import Gossip
import Testing

@Suite struct RolloutTests {
    private func check(
        spread: Duration = .zero, loss: Double = 0, fault: RolloutSimulation.Fault? = nil,
        leaders: ClosedRange<Double>, seconds: ClosedRange<Double>
    ) throws {
        var network = NetworkModel()
        network.loss = loss
        network.duplication = loss
        network.reordering = loss
        for seed: UInt64 in 1...5 {
            let report = RolloutSimulation.run(nodes: 16, spread: spread, network: network, fault: fault, seed: seed)
            let count: Double = try #require(report["leaders"])
            let time: Double = try #require(report["time"])
            #expect(report.isGood && leaders.contains(count) && seconds.contains(time), "\(report.text)")
        }
    }

    @Test func simultaneousStartsElectOneLeader() throws { try check(leaders: 1...1, seconds: 20...28) }

    @Test func lateNodesFollowTheLeader() throws { try check(spread: .seconds(10), leaders: 1...1, seconds: 20...32) }

    @Test func aDeadLeaderIsReplacedLongBeforeTheDeadline() throws {
        try check(fault: .leaderDies, leaders: 2...3, seconds: 38...55)
    }

    @Test func aDeadCandidateDelaysTheOthersByFourPolls() throws {
        try check(fault: .candidateDies, leaders: 1...15, seconds: 22...30)
    }

    @Test func aHangingLeaderIsFollowedOnlyUntilTheDeadline() throws {
        try check(fault: .leaderHangs, leaders: 16...16, seconds: 140...147)
    }

    @Test func lostMessagesStrandNoNode() throws {
        try check(loss: 0.3, leaders: 1...16, seconds: 20...147)
        try check(loss: 0.1, fault: .leaderDies, leaders: 2...16, seconds: 20...147)
        try check(loss: 1, leaders: 16...16, seconds: 20...21)
    }

    @Test func recordsAndPausesAreThoseOfEarlierReleases() throws {
        let id = WireID(try #require(Digest(rawBytes: [UInt8](repeating: 1, count: Digest.byteCount))))
        let name: NodeName = try #require(NodeName("leader"))
        var leader = RolloutElection(id, own: name, deadline: .seconds(1))
        leader.observe([(name, leader.record)])
        #expect(leader.record == ContentRecord(.partial, coverage: Coverage(residency: [1], chunkCount: 2)))
        var follower = RolloutElection(id, own: try #require(NodeName("follower")), deadline: .seconds(1))
        for milliseconds in [400, 800, 1600, 3200, 5000, 5000] {
            let pause: Duration = follower.nextPause(now: .zero, random: 0) ?? .zero
            #expect(Int((pause / .milliseconds(1)).rounded()) == milliseconds)
            #expect(follower.record == ContentRecord(.registered))
            follower.observe([(name, leader.record)])
        }
        follower.observe([])
        #expect(follower.nextPause(now: .seconds(2), random: 0) == nil)
        #expect(follower.record == ContentRecord(.gone))
    }
}
