import ChunkCore
import Gossip
import Testing

/// Nodes of version 1 gossip what they have. It is nothing to a membership, and is not passed on.
@Suite struct ContentTests {
    @Test func contentInGossipChangesNothingAndIsNotPassedOn() throws {
        var fixture = try Fixture(knows: ["a", "b", "c"])
        let digest = fixture.membership.digest
        let directives = try fixture.receive(
            [
                .content(Fixture.content("a", 1, counter: 1)), .content(Fixture.content("own", 2, counter: .max)),
                .content(Fixture.content("nobody", 3, counter: 1)),
            ], from: "a")
        #expect(directives.isEmpty)
        #expect(fixture.membership.digest == digest)
        #expect(fixture.membership.queuedNews == 0)
        #expect(fixture.run(until: .seconds(2)).toSign == nil, "no node can make another speak by speaking in its name")
    }

    @Test func payloadsAreBounded() throws {
        func item(_ count: Int) throws -> ContentItem? {
            ContentItem(
                node: try Fixture.name("a"), blob: try Fixture.blob(1), version: ContentVersion(boot: 1, counter: 1),
                payload: [UInt8](repeating: 0, count: count))
        }
        #expect(try item(MembershipLimits.maxContentPayload) != nil)
        #expect(try item(MembershipLimits.maxContentPayload + 1) == nil)
    }
}
