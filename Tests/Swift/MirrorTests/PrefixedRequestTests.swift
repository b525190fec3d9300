import Mirror
import OCISpec
import Testing

@Suite struct PrefixedRequestTests {
    private static let digest = "sha256:" + String(repeating: "a", count: 64)

    private func parse(
        _ target: String, method: String = "GET", registries: Set<String> = ["docker.io", "r.example:5000"]
    ) -> PrefixedRequest.Subject? {
        PrefixedRequest(method: method, target: target, registries: registries)?.subject
    }

    @Test func thePathNamesTheRegistry() throws {
        #expect(parse("/v2/docker.io/library/nginx/manifests/1") == .manifest(try Reference("docker.io/nginx:1")))
        let pinned = try Reference("r.example:5000/app@" + Self.digest)
        #expect(parse("/v2/r.example_5000/app/manifests/" + Self.digest, method: "HEAD") == .manifest(pinned))
        #expect(parse("/v2/r.example_5000/app/blobs/" + Self.digest) == .blob(pinned))
    }

    @Test(arguments: [
        "/v2/", "/v2/docker.io/manifests/1", "/v2/other.example/app/manifests/1", "/v2/r.example/app/manifests/1",
        "/v2/docker.io/app/blobs/1", "/v2/docker.io/app/tags/list", "/v2/docker.io/../app/manifests/1",
        "/v2/docker.io/app/manifests/1?ns=docker.io", "/v2/docker.io&a=b/app/manifests/1",
        "/v2/docker%2Eio/app/manifests/1", "/v3/docker.io/app/manifests/1",
        "/v2/docker.io/" + String(repeating: "a/", count: 1024) + "manifests/1",
    ])
    func otherTargetsAreNotAccepted(target: String) { #expect(parse(target) == nil) }

    @Test func theRulesForMethodsAndAddressesApply() {
        #expect(parse("/v2/docker.io/app/manifests/1", method: "PUT") == nil)
        #expect(parse("/v2/r.example/app/manifests/1", registries: ["*"]) != nil)
        for host in ["224.0.0.1", "0.0.0.0_5000", "library"] {
            #expect(parse("/v2/\(host)/app/manifests/1", registries: ["*"]) == nil)
        }
    }
}
