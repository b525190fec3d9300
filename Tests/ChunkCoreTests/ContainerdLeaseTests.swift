import ChunkCore
import Testing

struct ContainerdLeaseTests {
    typealias Lease = GateProtocol.ContainerdLease

    @Test func aRequestSurvivesItsEncoding() throws {
        let lease = try #require(Lease(namespace: "k8s.io", id: "123-a_B-"))
        let request = GateProtocol.Request.findLease(process: 7, lease)
        #expect(try GateProtocol.decodeRequest(GateProtocol.encode(request, number: 1)).0 == request)
    }

    @Test(arguments: ["", "a\"", "a\\", "a b", String(repeating: "a", count: 77)])
    func anIDCannotChangeTheFilter(id: String) {
        #expect(Lease(namespace: "k8s.io", id: id) == nil)
    }

    @Test func onlyAWholeResponseHasATime() {
        // The lease "a", created at 300 s and 5 ns.
        let list: [UInt8] = [0x0A, 10, 0x0A, 1, 0x61, 0x12, 5, 0x08, 0xAC, 0x02, 0x10, 5]
        #expect(Lease.creation(inList: list[...]) == 300_000_000_005)
        for count in list.indices { #expect(Lease.creation(inList: list.prefix(count)) == nil) }
    }
}
