import ChunkCore
import ControlAPI
import FetchScheduling
import PeerNetwork
import PeerTestSupport
import Settings
import Testing

@testable import Agent
@testable import Cluster
@testable import Gossip

@Suite(.timeLimit(.minutes(2))) struct PeerDiagnosisTests {
    private var contacts = ContactLog()
    private var selector: PeerSelector

    init() throws { selector = PeerSelector(own: try TestAuthority.name("own")) }

    private func member(_ number: Int, _ state: MemberState, boot: UInt64 = 1) throws -> Member {
        let record = NodeRecord(
            name: try TestAuthority.name("n\(number)"), boot: boot, incarnation: boot, address: "10.0.0.\(number):4710")
        return Member(record: try #require(record), state: state, since: .zero, roundTrip: nil)
    }

    private func diagnosis(_ members: [Member], at second: Int = 5) -> PeerDiagnosis {
        PeerDiagnosis(
            members: members, selector: selector, contacts: contacts, denied: [], now: .seconds(second),
            unixSeconds: Double(second))
    }

    private mutating func fail(_ number: Int, boot: UInt64? = nil, at seconds: [Int] = [0, 1, 2]) {
        for second in seconds {
            contacts.noteFailure(.unreachable, "", at: "10.0.0.\(number):4710", boot: boot, now: .seconds(second))
        }
    }

    @Test func aSingleNodeIsHealthy() {
        #expect(diagnosis([]).all().isEmpty && diagnosis([]).isolation() == nil)
        let checks = ClusterDoctor.checks(PeersReply(enabled: true, problems: []), denied: nil)
        #expect(checks.map(\.status) == [.ok, .ok])
    }

    @Test mutating func aSeedIsReportedWhileItKeepsFailing() {
        contacts.seeds.set(["10.0.0.1"])
        fail(1, at: [0, 0, 0])
        #expect(diagnosis([]).all().isEmpty)
        fail(1, at: [3])
        #expect(diagnosis([]).all().map(\.reason) == ["seed_unreachable"])
        #expect(diagnosis([]).isolation()?.status == .warn)
        contacts.noteAnswer(at: "10.0.0.1:4710", now: .seconds(4))
        #expect(diagnosis([]).all().isEmpty)
    }

    @Test mutating func aRollingUpdateIsNoProblem() throws {
        contacts.seeds.set(["10.0.0.1"])
        fail(1, boot: 1)
        #expect(diagnosis([try member(1, .alive)]).all().map(\.reason) == ["unreachable"])
        #expect(diagnosis([try member(1, .left)]).all().isEmpty)
        #expect(diagnosis([try member(1, .alive, boot: 2)]).all().isEmpty)
        #expect(diagnosis([try member(1, .left)], at: 600).all().map(\.reason) == ["seed_unreachable"])
    }

    @Test mutating func staleAddressesOfANameMatterOnlyWithoutPeers() throws {
        contacts.seeds.set(["seed.example"])
        contacts.seeds.note("seed.example", ["10.0.0.1:4710"], full: nil, isJoined: false, now: .zero)
        fail(1)
        #expect(diagnosis([try member(2, .alive)]).all().isEmpty)
        #expect(diagnosis([]).all().map(\.found) == ["seed seed.example at 10.0.0.1:4710 is unreachable"])
    }

    @Test mutating func strangersAreBoundedExpireAndLeaveTheNodeHealthy() {
        for host in 1...200 {
            for second in 0...2 { contacts.noteRefusal(.otherCA, "", from: "10.1.0.\(host)", now: .seconds(second)) }
        }
        let listed = PeerDiagnosis.abridged(diagnosis([]).all())
        #expect(listed.count == 9 && listed.last?.found == "and 24 more")
        #expect(listed.allSatisfy { $0.status == .warn } && diagnosis([]).isolation() == nil)
        #expect(diagnosis([], at: 70).all().isEmpty)
    }

    @Test mutating func backOffAndQuarantineSayUntilWhen() throws {
        let members = [try member(1, .alive), try member(2, .alive), try member(3, .dead)]
        let blob = try #require(WireID(rawBytes: [UInt8](repeating: 1, count: WireID.byteCount)))
        selector.noteEnded(members[0].record.name, bytes: 1, of: blob, segment: 0, fetch: false, .stalled, now: .zero)
        selector.quarantine(members[1].record.name, reason: "wrong_bytes", now: .zero)
        let found = diagnosis(members).all()
        try #require(found.map(\.reason) == ["backing_off", "quarantined", "unreachable"])
        #expect(found.map(\.status) == [.ok, .warn, .warn])
        #expect(found[0].found.hasSuffix("T00:00:10Z)") && found[1].found.hasSuffix("T00:10:00Z)"))
    }

    @Test mutating func faultsOfThePathAreNamed() throws {
        let members = try (1...3).map { try member($0, .alive) }
        let wrongName = try #require(PeerFault(PeerError(.untrusted, "", refusal: .wrongName)))
        selector.noteTimeout(of: members[1].record.name, now: .zero)
        selector.noteOutrun(members[2].record.name, rate: 1e6, now: .zero)
        for second in 0...2 {
            contacts.noteFailure(wrongName, "", at: "10.0.0.1:4710", boot: 1, now: .seconds(second))
            contacts.noteAnswer(at: "10.0.0.1:4710", now: .seconds(second))
            selector.noteProbe(of: members[1].record.name, .onlySmall, now: .seconds(second))
        }
        let found = diagnosis(members).all()
        try #require(found.map(\.reason) == ["wrong_address", "large_packets_dropped", "slow_link"])
        #expect(found[0].advice.contains("cluster.advertise") && found[1].advice.contains("MTU"))
        #expect(found[2].found.hasSuffix("Z, 8 Mbit/s)"))
    }

    @Test mutating func aSlowLinkIsListedUntilAFastDownload() throws {
        let peer = try member(1, .alive)
        selector.noteOutrun(peer.record.name, rate: 1e6, now: .zero)
        for (bytes, milliseconds, reasons) in [
            (4096, 0, ["slow_link"]), (1 << 20, 900, ["slow_link"]), (1 << 20, 20, []),
        ] {
            selector.noteSent(bytes, in: .milliseconds(milliseconds), by: peer.record.name)
            #expect(diagnosis([peer]).all().map(\.reason) == reasons)
        }
    }

    @Test func aSlowLinkIsSkippedForAllRepositoriesUnlessTheOriginFails() throws {
        let peer = try member(1, .alive).record.name
        for (fault, others) in [(SkippedPeers.Fault.timedOut, Set<NodeName>()), (.slowLink, [peer])] {
            var skipped = SkippedPeers()
            for _ in 1...3 { skipped.note(fault, of: peer, in: "a", now: .zero) }
            #expect(skipped.peers(of: "a", isLastResort: false, now: .seconds(100)) == [peer])
            #expect(skipped.peers(of: "b", isLastResort: false, now: .seconds(100)) == others)
            #expect(skipped.peers(of: "b", isLastResort: true, now: .seconds(100)).isEmpty)
        }
    }

    @Test func aClockStepIsNamedForTenMinutes() {
        var steps = ClockSteps()
        steps.note(unixSeconds: 1000, now: .zero)
        steps.note(unixSeconds: 1010, now: .seconds(5))
        steps.note(earlierBoot: 1_020_000, unixSeconds: 1010, now: .seconds(5))
        #expect(steps.problems(now: .seconds(5)).isEmpty)
        steps.note(unixSeconds: 415, now: .seconds(10))
        #expect(steps.problems(now: .seconds(10)).map(\.found) == ["this node's clock was set back by 600 s"])
        #expect(steps.problems(now: .seconds(610)).isEmpty)
        steps.note(earlierBoot: 2_000_000, unixSeconds: 1100, now: .seconds(700))
        #expect(steps.problems(now: .seconds(700)).map(\.reason) == ["clock_stepped"])
    }

    @Test mutating func aNodeThatNobodyCallsIsNotReachable() {
        for second in [0, 100] { contacts.noteAnswer(at: "a", now: .seconds(second)) }
        #expect(!contacts.isOneWay, "a partition has just healed")
        for second in 101...130 { contacts.noteAnswer(at: "a", now: .seconds(second)) }
        #expect(contacts.isOneWay)
        contacts.noteRequest()
        #expect(!contacts.isOneWay)
    }

    private struct FixedStatus: PeerRequestHandler {
        let status: Int
        func bodyLimit(method: String, target: String) -> Int { 16 }
        func respond(to request: PeerRequest) async -> PeerResponse { PeerResponse(status) }
    }

    @Test(arguments: [404, 503]) func anUnknownProtocolIsAMismatchButABusyPeerIsNot(status: Int) async throws {
        let pki = try await TestAuthority.make()
        let server = try await TestServer(try await pki.store("b"), handler: FixedStatus(status: status))
        let client = PeerClient(store: try await pki.store("a"), limits: .patient)
        let error = await #expect(throws: PeerError.self) {
            _ = try await client.greet([1], at: server.endpoint.address)
        }
        #expect(error.flatMap { PeerFault($0) } == (status == 404 ? .versionMismatch : nil))
        await client.shutDown()
        await server.stop()
    }

    @Test func onlyALostAutomaticAddressIsReplaced() throws {
        let first = try #require(PeerAddress("10.0.0.1:4710"))
        var settings = AgentSettings.defaults.cluster
        var automatic = AdvertisedAddress(first, settings)
        automatic.update(isAssigned: true, candidates: ["10.8.0.1"])
        #expect(automatic.current == first && automatic.problem == nil)
        automatic.update(isAssigned: false, candidates: ["fd00::1"])
        #expect(automatic.current == first && automatic.problem?.reason == "address_lost")
        automatic.update(isAssigned: false, candidates: ["10.0.0.2"])
        #expect(automatic.current.text == "10.0.0.2:4710" && automatic.problem == nil)

        settings.advertise = "10.0.0.1"
        var fixed = AdvertisedAddress(first, settings)
        fixed.update(isAssigned: false, candidates: ["10.0.0.2"])
        #expect(fixed.problem == nil, "it may be behind NAT")
        for isAssigned in [true, false] { fixed.update(isAssigned: isAssigned, candidates: ["10.0.0.2"]) }
        #expect(fixed.current == first && fixed.problem?.advice.contains("cluster.advertise") == true)
    }
}
