import ChunkCore
import Gossip
import Testing

/// The only seed is one address that leads to a random node on every attempt.
@Suite struct BalancedSeedTests {
    private static let seed: String = "service:4710"

    private static func configuration(settlingRounds: Int) -> MembershipConfiguration {
        var configuration: MembershipConfiguration = MembershipConfiguration()
        configuration.settlingRounds = settlingRounds
        return configuration
    }

    /// Starts nodes together and delivers frames at once. For 1.5 s the seed happens to pair them up, and then it
    /// chooses at random. Returns whether all know each other after six seconds.
    private func converges(nodes count: Int, settlingRounds: Int, run: UInt64) throws -> Bool {
        var random: SplitMix64 = SplitMix64(seed: run)
        var nodes: [Membership] = try (0..<count).map {
            Membership(
                configuration: Self.configuration(settlingRounds: settlingRounds), own: try Fixture.record("n\($0)"),
                seed: random.next(), now: .zero)
        }
        for step in 0...60 {
            var events: [(node: Int, event: Membership.Event)] = nodes.indices.map {
                ($0, step == 0 ? .seeds([Self.seed]) : .tick)
            }
            while !events.isEmpty {
                let (node, event): (Int, Membership.Event) = events.removeFirst()
                for case .send(let frame, let to) in nodes[node].handle(event, now: .milliseconds(100 * step)) {
                    let balanced: Int = step < 15 ? node ^ 1 : Int.random(in: nodes.indices, using: &random)
                    let target: Int = nodes.firstIndex { $0.own.name == to.name } ?? balanced
                    events.append((target, .received(frame, from: nodes[node].own.name)))
                }
            }
        }
        return nodes.allSatisfy { $0.counts.alive == count }
    }

    @Test(arguments: [4, 8, 20])
    func groupsThatFormedSeparatelyMergeWithinSeconds(nodes: Int) throws {
        let runs: Range<UInt64> = 0..<30
        #expect(try runs.allSatisfy { try converges(nodes: nodes, settlingRounds: 10, run: $0) })
        #expect(try !runs.allSatisfy { try converges(nodes: nodes, settlingRounds: 0, run: $0) }, "groups do form")
    }

    @Test func theSeedIsContactedOftenAtFirstAndRarelyLater() throws {
        var fixture: Fixture = try Fixture(configuration: Self.configuration(settlingRounds: 10))
        _ = fixture.handle(.seeds([Self.seed]))
        _ = try fixture.receive([.record(Fixture.record("peer"))])
        #expect(try fixture.runAnswering(until: .seconds(13)).sent.count { $0.to == Self.seed } == 10)
        #expect(try fixture.runAnswering(until: .seconds(73)).sent.count { $0.to == Self.seed } <= 6)
    }

    @Test func aLoneNodeContactsTheSeedAsSoonAsItHasACertificate() throws {
        var fixture: Fixture = try Fixture(configuration: Self.configuration(settlingRounds: 10))
        _ = fixture.handle(.seeds([Self.seed]))
        let record: NodeRecord = try #require(fixture.handle(.certificateChanged).toSign)
        let directives: [Membership.Directive] = fixture.handle(.signed(record))
        #expect(directives.sent.map(\.to) == [Self.seed] && directives.items == [.record(record)])
    }
}
