import ChunkCore
import Gossip
import PeerNetwork
import Testing

/// The commit is field 8 of a node's record. Releases before 0.2.0 neither write nor read it.
@Suite struct CommitFieldTests {
    /// Fields 1 to 4 and 6 of a record: name "a", boot 1, incarnation 2, address "b:1", version "0.1.0".
    private let withoutCommit: [UInt8] =
        [0x0A, 1, 0x61, 0x10, 1, 0x18, 2, 0x22, 3] + Array("b:1".utf8) + [0x32, 5] + Array("0.1.0".utf8)

    private func record(commit: String) throws -> NodeRecord? {
        NodeRecord(
            name: try #require(NodeName("a")), boot: 1, incarnation: 2, address: "b:1", version: "0.1.0", commit: commit
        )
    }

    private func decoded(_ body: [UInt8]) -> NodeRecord? {
        SignedRecord(body: body, signature: [1], certificate: [2]).record
    }

    @Test func aRecordOfAnEarlierReleaseHasNoCommit() throws {
        let read: NodeRecord = try #require(decoded(withoutCommit))
        #expect(read.version == "0.1.0" && read.commit.isEmpty)
        #expect(SignedRecord.body(of: read) == withoutCommit)
    }

    @Test func theCommitFollowsTheOtherFieldsAndLeavesTheVersionPlain() throws {
        let commit: String = "0123456789ab-dirty"
        let body: [UInt8] = SignedRecord.body(of: try #require(try record(commit: commit)))
        #expect(body == withoutCommit + [0x42, 18] + Array(commit.utf8))
        let read: NodeRecord = try #require(decoded(body))
        #expect(read.version == "0.1.0" && read.commit == commit)
        #expect(read.signed(proof: [3])?.commit == commit)
    }

    @Test func aRecordWithAnOverlongCommitIsRejected() {
        let limit: Int = MembershipLimits.maxCommitBytes
        for count in [limit, limit + 1] {
            let body: [UInt8] = withoutCommit + [0x42, UInt8(count)] + [UInt8](repeating: 0x61, count: count)
            #expect((decoded(body) != nil) == (count == limit))
        }
    }
}
