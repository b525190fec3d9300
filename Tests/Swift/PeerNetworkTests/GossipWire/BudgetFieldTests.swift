import ChunkCore
import Gossip
import PeerNetwork
import Testing

/// The retention budget is field 9 of a node's record. Earlier releases skip it, and forward the signed bytes.
@Suite struct BudgetFieldTests {
    private func record(budget: UInt64) throws -> NodeRecord {
        let name = try #require(NodeName("a"))
        return try #require(NodeRecord(name: name, boot: 1, incarnation: 2, address: "b:1", retainBytes: budget))
    }

    @Test func onlyAHolderSendsTheField() throws {
        let plain: [UInt8] = [0x0A, 1, 0x61, 0x10, 1, 0x18, 2, 0x22, 3, 0x62, 0x3A, 0x31]
        #expect(SignedRecord.body(of: try record(budget: 0)) == plain)
        let body = SignedRecord.body(of: try record(budget: 300))
        #expect(body == plain + [0x48, 0xAC, 2])
        #expect(
            SignedRecord(body: body, signature: [1], certificate: [2]).record?.signed(proof: [3])?.retainBytes == 300)
    }
}
