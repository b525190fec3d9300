import OCISpec
import Testing

@Suite("The mirror's entry for every registry") struct EveryRegistryTests {
    @Test("it covers names and ordinary addresses, but no special address") func scope() {
        for registry in ["docker.io", "r.example:5000", "10.0.0.1", "127.0.0.1:5000", "[fd00::1]:5000"] {
            #expect(MirrorRequest.isAllowed(registry, by: ["*"]), "\(registry)")
            #expect(!MirrorRequest.isAllowed(registry, by: ["other.example"]))
        }
        for registry in ["169.254.1.1", "[fe80::1]", "0.0.0.0:5000", "224.0.0.1", "*"] {
            let target: String = "/v2/a/blobs/sha256:\(String(repeating: "a", count: 64))?ns=\(registry)"
            #expect(throws: MirrorRefusal.registry) {
                try MirrorRequest(method: "GET", target: target, registries: ["*"])
            }
        }
    }
}
