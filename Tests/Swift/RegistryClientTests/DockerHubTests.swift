import HTTPTransfer
import OCISpec
import TestSupport
import Testing

@testable import RegistryClient

/// These tests send no request.
@Suite("Every spelling of Docker Hub has the same settings") struct DockerHubTests {
    private static let names: [String] = ["docker.io", "index.docker.io", "registry-1.docker.io"]
    private let files: TemporaryDirectory

    init() throws { files = try TemporaryDirectory() }

    @Test(arguments: names, names) func entries(written: String, used: String) throws {
        let entry = HostConfiguration(mirrors: ["cache.example"], credential: .user("p"), caFile: "/ca.pem")
        let configuration = RegistryConfiguration(hosts: [written: entry])
        let endpoints: [Endpoint] = try configuration.pullEndpoints(of: used)
        #expect(endpoints.map(\.key) == ["cache.example", used])
        #expect(configuration.security(used).caFile == "/ca.pem")
        #expect(configuration.host(used).tokenServers == ["auth.docker.io"])
        #expect(try CredentialStore(configuration: configuration).login(for: used)?.credential == .user("p"))
        #expect(configuration.host("hub.docker.io") == HostConfiguration())
    }

    @Test(arguments: names, names) func filesAndPatterns(written: String, used: String) throws {
        let authorities: String = try files.write("\(written)/ca.crt", "")
        try files.write("\(written)/auth.json", #"{"auths": {"\#(written)": {"auth": "dTpw"}}}"#)
        let configuration = RegistryConfiguration(registriesDirectory: files.path)
        #expect(configuration.host(used).addedCAFile == authorities)
        #expect(try CredentialStore(configuration: configuration).login(for: used)?.credential == .user("p"))
        #expect(ImagePattern(written)?.matches(used + "/library/a") == true)
    }

    @Test(arguments: names) func hostsDirectory(used: String) throws {
        try files.write("_default/hosts.toml", "[host.\"https://other.example\"]")
        try files.write(
            "docker.io/hosts.toml", "server = \"https://registry-1.docker.io\"\n[host.\"https://cache.example\"]")
        var configuration = RegistryConfiguration()
        configuration.routes = HostRoutes(path: files.path)
        #expect(
            try configuration.pullEndpoints(of: used).map { $0.url("a")?.description } == [
                "https://cache.example/v2/a?ns=docker.io", "https://registry-1.docker.io/v2/a",
            ])
    }

    @Test func theImagesOwnSpellingTakesPrecedence() throws {
        let configuration = RegistryConfiguration(hosts: [
            "docker.io": HostConfiguration(usesPlainHTTP: true, mirrors: ["cache.example"]),
            "index.docker.io": HostConfiguration(caFile: "/ca.pem"),
        ])
        #expect(try configuration.url(of: "index.docker.io") == "https://index.docker.io")
        #expect(configuration.host("index.docker.io").mirrors == ["cache.example"])
        #expect(try configuration.url(of: "docker.io") == "http://registry-1.docker.io")
    }
}
