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
        ("a/manifests/1?ns=*", nil), ("_catalog", nil),
        ("app/manifests/1", "docker.io/library/app"), ("docker.io/app/manifests/1", "docker.io/library/app"),
        ("r.example_5000/app/manifests/1", "r.example:5000/app"), ("app/tags/list?n=2", "docker.io/library/app"),
        ("r.example_5000/a/tags/list?n=2", "r.example:5000/a"), ("other.example/a/tags/list", nil),
        ("a/tags/list?ns=other.example", nil), ("a/tags/list?ns=docker.io&ns=other.example", nil),
        ("a/../b/tags/list", nil), ("tags/list", nil), ("a/referrers/latest", nil), ("a/tags/other", nil),
    ])
    func onlyNamedRegistriesAreServed(path: String, name: String?) {
        #expect(request(path)?.reference.name == name)
        #expect(request(path, method: "PUT") == nil)
    }

    @Test(arguments: [
        ("", ""), ("n=2&ns=docker.io&last=a%2Fb", "n=2&last=a%2Fb"),
        ("NS=other.example&next_page=x==", "next_page=x=="),
        ("n%73=other.example", nil), ("n=1;ns=other.example", nil), ("n=1#", nil), ("last=a>", nil),
    ])
    func aListsQueryNamesNoRegistry(query: String, passed: String?) {
        for path in ["a/b/tags/list?", "a/b/referrers/sha256:\(String(repeating: "0", count: 64))?"] {
            #expect(request(path + query)?.kind == passed.map { .list(query: $0) })
        }
    }

    @Test func theNextPageIsAtTheService() {
        #expect(request("docker.io/a/tags/list?n=1")?.page("n=1&last=x") == "/v2/docker.io/a/tags/list?n=1&last=x")
        #expect(
            request("a/tags/list?ns=docker.io")?.page("ns=b.example&last=x") == "/v2/a/tags/list?last=x&ns=docker.io")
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
