import ChunkCore
import PeerTestSupport
import Testing

@testable import PeerNetwork

/// The value under test behind a reference, so that expectations can call what changes it.
private final class Door {
    private var admission: ConnectionAdmission
    init(_ limits: PeerServerLimits = PeerServerLimits()) { admission = ConnectionAdmission(limits) }
    func begin(_ address: String, isMember: Bool = false, at seconds: Double) -> PeerRefusalReason? {
        admission.beginHandshake(address, isMember: isMember, now: .seconds(seconds))
    }
    func end(_ address: String) { admission.endHandshake(address) }
    func enter(_ name: NodeName) -> Bool { admission.enter(name) }
    func leave(_ name: NodeName) { admission.leave(name) }
    var handshakes: Int { admission.handshakes }
}

@Suite struct AdmissionTests {
    @Test func aFloodFromOneAddressLeavesRoomForOthers() {
        let door = Door()
        var refused = 0
        for _ in 0..<1000 where door.begin("10.0.0.1", at: 0) != nil { refused += 1 }
        #expect(refused == 1000 - 16)
        #expect(door.begin("10.0.0.2", at: 0) == nil)
    }

    @Test func whoConnectsAndLeavesSpendsNothingOfOthers() {
        let door = Door()
        var begun = 0
        // Ten seconds of 1,200 attempts per second from one host, each over at once; another comes once per second.
        for step in 0..<12_000 {
            let now = Double(step) / 1200
            if door.begin("10.0.0.1", at: now) == nil {
                begun += 1
                door.end("10.0.0.1")
            }
            guard step % 1200 == 1199 else { continue }
            #expect(door.begin("10.0.0.2", at: now) == nil)
            door.end("10.0.0.2")
        }
        #expect((64 + 190...64 + 201).contains(begun))
    }

    @Test func strangersKeepNoMemberOut() {
        let door = Door()
        // All that strangers may begin, from many addresses, and none of it ends.
        var refusal: PeerRefusalReason?
        for host in 0..<10_000 where refusal == nil { refusal = door.begin("192.0.2.\(host)", at: 1) }
        #expect(refusal == .tooManyHandshakes)
        for host in 0..<64 { #expect(door.begin("10.0.0.\(host)", isMember: true, at: 1) == nil) }
        #expect(door.handshakes == 128)
        for host in 0..<64 { door.end("10.0.0.\(host)") }
        #expect(door.handshakes == 64)
    }

    @Test func handshakesAreLimitedByTheSecond() {
        let door = Door()
        var begun = 0
        for step in 0..<5000 {
            // One second of 5,000 attempts, each done at once.
            if door.begin("10.0.0.\(step % 200)", at: Double(step) / 5000) == nil {
                begun += 1
                door.end("10.0.0.\(step % 200)")
            }
        }
        #expect((256 + 190...256 + 201).contains(begun))
        #expect(door.begin("10.0.0.1", at: 3) == nil)
    }

    @Test func aStrangerThatBecomesAMemberMeanwhileIsCountedOnce() {
        let door = Door()
        #expect(door.begin("x", at: 0) == nil)
        #expect(door.begin("x", isMember: true, at: 0) == nil)
        door.end("x")
        door.end("x")
        door.end("x")
        #expect(door.handshakes == 0)
        #expect(door.begin("x", isMember: true, at: 0) == nil)
        #expect(door.handshakes == 1)
    }

    @Test func namesAreCountedAndGivenBack() throws {
        var limits = PeerServerLimits()
        limits.connectionsPerName = 1
        let door = Door(limits)
        let name = try TestAuthority.name("a")
        #expect(door.enter(name))
        #expect(!door.enter(name))
        door.leave(name)
        #expect(door.enter(name))
    }

    @Test func mostDescriptorsAreLeftToImages() {
        #expect(PeerServerLimits(descriptors: 1_024).connections == 256)
        #expect(PeerServerLimits(descriptors: 65_536).connections == 512)
    }

    @Test func memoryOfTwoGenerationsIsBounded() {
        var memory = TwoGenerations<Int, Int>(limit: 10)
        for number in 0..<1000 {
            memory[number] = number
            let found = memory[number]
            #expect(found == number)
        }
        #expect(memory.count <= 20)
        // An entry that is used stays.
        for number in 1000..<1100 {
            memory[number] = number
            let used = memory[1000]
            #expect(used == 1000)
        }
    }
}
