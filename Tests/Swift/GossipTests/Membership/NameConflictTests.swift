import ChunkCore
import Gossip
import Testing

@Suite struct NameConflictTests {
    private func greeting(_ record: NodeRecord, to fixture: inout Fixture) throws -> [Membership.Directive] {
        try fixture.receive([.record(record)], [.syncDigest(root: 1)], from: "own")
    }

    @Test(arguments: [(400, 400), (5_000, 5_000), (1_001, 1_000)] as [(UInt64, UInt64)])
    func anotherProcessIsReportedAndToldButNotMerged(incarnation: UInt64, boot: UInt64) throws {
        var fixture = try Fixture()
        let (own, other) = (fixture.membership.own, try Fixture.record("own", incarnation, boot: boot, address: "b:1"))
        #expect(fixture.membership.isNews(other, from: own.name))
        let directives = try greeting(other, to: &fixture)
        #expect(
            directives.contains(.nameConflict(other)) && directives.items == [.record(own)] && directives.toSign == nil)
        #expect(
            try fixture.receive([.record(other)], from: "own") == [.nameConflict(other)], "an answer is not answered")
    }

    @Test func aNodeThatGreetsItselfFindsNoOther() throws {
        var fixture = try Fixture()
        let first: NodeRecord = fixture.membership.own
        #expect(try greeting(first, to: &fixture) == [])
        let moved = try #require(fixture.handle(.update(address: "new:4710", zone: "", version: "")).toSign)
        _ = fixture.handle(.signed(moved))
        #expect(try greeting(first, to: &fixture) + greeting(moved, to: &fixture) == [])
    }
}
