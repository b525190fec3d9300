import ChunkCore
@testable import Gate
import Testing

@Suite struct ContainerdRecordsTests {
    @Test func onlyListenersWithATtrpcSiblingAreCandidates() {
        let table = """
            Num       RefCount Protocol Flags    Type St Inode Path
            0000000000000000: 00000002 00000000 00010000 0001 01   101 /run/my containerd/sock
            0000000000000000: 00000002 00000000 00010000 0001 01 20102 /run/my containerd/sock.ttrpc
            0000000000000000: 00000002 00000000 00010000 0001 01 20103 /run/docker.sock
            0000000000000000: 00000003 00000000 00000000 0001 03 20104 /run/docker.sock.ttrpc
            0000000000000000: 00000002 00000000 00010000 0001 01 20105 @abstract
            0000000000000000: 00000002 00000000 00010000 0001 01 20106 @abstract.ttrpc
            0000000000000000: 00000003 00000000 00000000 0001 03 20107
            garbage
            """
        #expect(ContainerdRecords.candidates(in: Array(table.utf8)) == ["/run/my containerd/sock"])
    }

    @Test func theFramesOfTheLongestRequestAddUp() throws {
        let chain = try #require(Digest(rawBytes: [UInt8](repeating: 1, count: 32)))
        let name = String(repeating: "n", count: GateProtocol.ContainerdRecord.maxNameBytes)
        for invalid in ["", name + "n", "a b", "a\n"] {
            #expect(GateProtocol.ContainerdRecord(namespace: invalid, snapshotter: "chunkd", chain: chain) == nil)
        }
        let record = try #require(GateProtocol.ContainerdRecord(namespace: name, snapshotter: name, chain: chain))
        var rest = ContainerdRecords.request(record).dropFirst(24)
        var types: [UInt8] = []
        while rest.count >= 9 {
            let header = Array(rest.prefix(9))
            let length = Int(header[1]) << 8 | Int(header[2])
            try #require(rest.count >= 9 + length)
            types.append(header[3])
            rest = rest.dropFirst(9 + length)
        }
        #expect(types == [4, 1, 0] && rest.isEmpty)
    }
}
