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

    private func field(_ number: UInt8, _ bytes: [UInt8]) -> [UInt8] {
        let head: [UInt8] = [number << 3 | 2, UInt8(bytes.count & 0x7F) | 0x80, UInt8(bytes.count >> 7)]
        return head + bytes
    }

    private func pair(_ number: UInt8, _ first: String, _ second: String) -> [UInt8] {
        field(number, field(1, Array(first.utf8)) + field(2, Array(second.utf8)))
    }

    @Test func onlyALimitedNumberOfBlobsIsListed() {
        let name = "sha256:" + String(repeating: "a", count: 64)
        #expect(Lease.content(inResources: pair(1, name, "snapshots/chunkd")[...]).isEmpty)
        let many: [UInt8] = (0..<40).flatMap { _ in pair(1, name, "content") }
        #expect(Lease.content(inResources: many[...]).count == 32)
    }

    @Test func onlyAManifestNamesRepositories() {
        func found(_ names: String, beside label: String) -> String? {
            let labels = pair(5, "containerd.io/distribution.source.host", names) + pair(5, label, "")
            return Lease.repositories(inInfo: field(1, labels)[...])
        }
        let config = "containerd.io/gc.ref.content.config"
        #expect(found("a/b,c", beside: config) == "host/a/b host/c")
        #expect(found("a/b,c", beside: "other") == nil)
        #expect(found(String(repeating: "a,", count: 200), beside: config) == "?")
    }

    @Test func onlyAWholeResponseHasATime() {
        // The lease "a", created at 300 s and 5 ns.
        let list: [UInt8] = [0x0A, 10, 0x0A, 1, 0x61, 0x12, 5, 0x08, 0xAC, 0x02, 0x10, 5]
        #expect(Lease.creation(inList: list[...]) == 300_000_000_005)
        for count in list.indices { #expect(Lease.creation(inList: list.prefix(count)) == nil) }
    }
}
