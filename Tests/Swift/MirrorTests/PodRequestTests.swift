import FoundationEssentials
import Mirror
import OCISpec
import RegistryClient
import Testing

@Suite struct PodRequestTests {
    private func request(_ path: String, user: String? = nil, agent: String? = nil, method: String = "GET")
        -> PodRequest?
    {
        PodRequest(
            method: method, target: "/v2/" + path,
            authorization: user.map { "Basic " + Data("\($0):p".utf8).base64EncodedString() }, userAgent: agent,
            registries: ["docker.io", "r.example:5000"])
    }

    @Test(arguments: [
        ("library/app/manifests/1", "docker.io/library/app"),
        ("docker.io/library/app/manifests/1", "docker.io/library/app"),
        ("r.example_5000/a/b/manifests/1", "r.example:5000/a/b"),
        ("a.b/c/manifests/1?ns=r.example%3A5000", "r.example:5000/a.b/c"),
        ("other.example/a/manifests/1", nil), ("other_5000/a/manifests/1", nil),
        ("a/manifests/1?ns=other.example", nil),
        ("a/manifests/1?ns=*", nil), ("library/app/tags/list", nil), ("_catalog", nil),
    ])
    func onlyNamedRegistriesAreServed(path: String, name: String?) {
        #expect(request(path)?.subject.reference.name == name)
        #expect(request(path, method: "PUT") == nil)
    }

    @Test func aLoginGoesOnlyToTheRegistryThatItNames() throws {
        let login = RegistryCredential.password(username: "team/u", password: "p")
        let user = "r.example_5000/team/u"
        for path in ["r.example_5000/a/manifests/1", "a/manifests/1?ns=r.example:5000"] {
            #expect(request(path, user: user)?.credential == login)
            #expect(try #require(request(path, user: "u", agent: "docker/28")).credential == nil)
        }
        for path in ["docker.io/a/b/manifests/1", "a/b/manifests/1?ns=docker.io", "a/b/manifests/1"] {
            #expect(try #require(request(path, user: user, agent: "docker/28")).credential == nil)
            #expect(try #require(request(path, user: "u")).credential == nil)
        }
        #expect(request("a/b/manifests/1", user: "u", agent: "docker/28")?.credential != nil)
    }
}
