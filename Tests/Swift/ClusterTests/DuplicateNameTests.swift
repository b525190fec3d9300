import ChunkCore
import ControlAPI
import Gossip
import PeerNetwork
import PeerTestSupport
import TestSupport
import Testing

@testable import Agent
@testable import Cluster
@testable import PullTestSupport

@Suite("Two nodes with one name", .timeLimit(.minutes(2))) struct DuplicateNameTests {
    private var nameConflicts = NameConflicts()

    private mutating func hear(_ incarnation: UInt64, hasLeft: Bool = false) throws -> Bool {
        let record = NodeRecord(
            name: try TestAuthority.name("own"), boot: 1, incarnation: incarnation, address: "10.0.0.2:4710",
            hasLeft: hasLeft)
        return nameConflicts.note(try #require(record), isDirect: false, now: .zero)
    }

    @Test mutating func theLastRecordsOfAnEarlierProcessAreNoAlarm() throws {
        let alarms: [Bool] = [try hear(5), try hear(5), try hear(6), try hear(6), try hear(7, hasLeft: true)]
        #expect(!alarms.contains(true) && nameConflicts.problem(now: .zero) == nil)
    }

    @Test mutating func aRecordThatKeepsReplacingOursIsReportedUntilItStops() throws {
        let alarms: [Bool] = [try hear(5), try hear(7), try hear(9), try hear(11)]
        #expect(alarms == [false, false, true, false])
        #expect(nameConflicts.problem(now: .zero)?.address == "10.0.0.2:4710")
        #expect(nameConflicts.problem(now: NameConflicts.retention) == nil)
        _ = try hear(12, hasLeft: true)
        #expect(nameConflicts.problem(now: .zero) == nil)
    }

    @Test mutating func aNodeThatLostItsNameIsNotToldToCheckItsFirewall() throws {
        for incarnation: UInt64 in [5, 7, 9] { _ = try hear(incarnation) }
        let silence = ClusterProblem(reason: "not_reachable", check: "", status: .warn, found: "", advice: "")
        #expect(NameConflicts.causes(name: nil, network: silence) == [silence])
        #expect(
            NameConflicts.causes(name: nameConflicts.problem(now: .zero), network: silence).map(\.reason) == [
                "duplicate_name"
            ])
    }

    @Test func aCloneAndItsSeedBothSaySo() async throws {
        let directory = try TemporaryDirectory()
        let authority = try await TestAuthority.make()
        let files: IdentityFiles = try await authority.files("twin")
        let ports: [UInt16] = [try Ports.free(), try Ports.free()]
        var nodes: [MirrorRig] = []
        for port in ports {
            nodes.append(
                try await MirrorRig(
                    "r.example", directory: "\(directory.path)/\(port)",
                    peers: (files, authority.trustDomain, port, ports[0])))
        }
        for (node, other) in zip(nodes, ports.reversed()) {
            let isReported: Bool = await Wait.eventually(.seconds(30)) {
                let checks: [DoctorCheck] = node.cluster.map { ClusterDoctor.checks($0.peers(), denied: nil) } ?? []
                return checks.contains { $0.status == .warn && $0.found.contains(":\(other) has the same name") }
            }
            #expect(isReported)
        }
        for node in nodes { try await node.stop() }
    }
}
