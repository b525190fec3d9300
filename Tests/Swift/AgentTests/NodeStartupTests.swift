import ChunkCore
import PeerTestSupport
import Testing

@testable import Agent
@testable import Cluster
@testable import Gossip

@Suite struct NodeStartupTests {
    /// The first millisecond, in steps of 20, at which the wait is over.
    private func end(members: (_ millisecond: Int) -> Int) -> Int? {
        var wait = JoinWait()
        return stride(from: 0, to: 20_000, by: 20).first { wait.isOver(members: members($0), now: .milliseconds($0)) }
    }

    @Test func aNodeWaitsUntilItsListOfMembersStopsGrowing() {
        #expect(end { $0 < 40 ? 1 : 3 } == 240)
        #expect(end { min(5000, 1 + $0 / 100 * 250) } == 2200)
        #expect(end { _ in 1 } == 5000, "the first node")
        #expect(end { 1 + $0 / 100 } == 5100, "a cluster that keeps growing")
    }

    @Test func aMemberCountsAsRemovedOnlyWhileThatProcessIsSilent() throws {
        func member(_ state: MemberState, boot: UInt64 = 1) throws -> Member {
            let record = NodeRecord(
                name: try TestAuthority.name("a"), boot: boot, incarnation: 9, address: "10.0.0.1:1")
            return Member(record: try #require(record), state: state, since: .zero, roundTrip: nil)
        }
        var removed = RemovedMembers()
        let dead = try member(.dead)
        #expect(removed.unexplained(among: [dead]) == [dead.record])
        removed.insert(dead.record)
        #expect(removed.unexplained(among: [dead]).isEmpty && removed.contains(dead))
        #expect(try !removed.contains(member(.alive)) && !removed.contains(member(.dead, boot: 2)))
        let (suspect, successor) = (try member(.suspect), try member(.dead, boot: 2))
        #expect(removed.counts { _ in dead } == (0, 1) && removed.counts { _ in suspect } == (1, 0))
        #expect(removed.counts { _ in successor } == (0, 0) && removed.counts { _ in nil } == (0, 0))
        #expect(removed.unexplained(among: [try member(.alive)]).isEmpty && removed.isEmpty)
    }
}
