import ChunkCore
import HTTPTransfer
import OCISpec
import TestSupport
import Testing

@testable import RegistryClient

@Suite("Requests by hostsDir", .serialized, .timeLimit(.minutes(2))) struct HostRoutesTests {
    let directory: TemporaryDirectory
    /// The registry in image names. Nothing listens there.
    let registry: String

    init() throws {
        directory = try TemporaryDirectory()
        registry = "127.0.0.1:\(try Ports.free())"
    }

    private func configuration(_ hosts: [String: HostConfiguration] = [:]) -> RegistryConfiguration {
        var configuration: RegistryConfiguration = RegistryConfiguration(hosts: hosts)
        configuration.routes = HostRoutes(path: directory.path)
        return configuration
    }

    @Test("hosts are tried in order, with their prefix, ns and headers, and only trusted ones resolve tags")
    func order() async throws {
        let (first, second): (FakeRegistry, FakeRegistry) = (
            try FakeRegistry(accepting: "none"), try FakeRegistry(accepting: "none")
        )
        try directory.write(
            "_default/hosts.toml",
            """
            [host."http://\(first.host)/v2/hub"]
              override_path = true
              capabilities = ["pull"]
              header = { X-Test = "one" }
            [host."http://\(second.host)"]
            """)
        try await RegistryClient.with(configuration()) { (client: RegistryClient) async throws in
            #expect(try await client.readError("\(registry)/app") == nil)
            let namespace: String = HTTPURL.encodeQueryValue(registry)
            #expect(
                first.count("/v2/hub/app/blobs/\(FakeRegistry.digest)?ns=\(namespace) password=none header=one") == 1
            )
            #expect(second.requests == [])
            _ = try await client.manifest(Reference("\(registry)/app:1"))
            #expect(first.requests.count == 1 && second.count("/v2/app/manifests/1?ns=") == 1)
            first.stop()
            #expect(try await client.readError("\(registry)/app") == nil)
            #expect(second.count("/blobs/") == 1)
        }
    }

    @Test("new and changed files take effect; a broken one is reported and changes nothing")
    func changes() async throws {
        let server: FakeRegistry = try FakeRegistry(accepting: "none")
        try await RegistryClient.with(configuration()) { (client: RegistryClient) async throws in
            let name: String = "\(registry)/app"
            #expect(try await client.readError(name)?.code == .unreachable)
            try directory.write("\(registry)/hosts.toml", "server = \"http://\(server.host)/one\"")
            #expect(try await Wait.eventually(.seconds(20)) { try await client.readError(name) == nil })
            try directory.write("\(registry)/hosts.toml", "server = \"http://\(server.host)/other\"")
            #expect(
                try await Wait.eventually(.seconds(20)) {
                    try await client.readError(name) == nil && server.count("/other/v2/app/") > 0
                })
            try directory.write("\(registry)/hosts.toml", "server = ")
            let isReported: Bool = try await Wait.eventually(.seconds(20)) {
                let error: RegistryError? = try await client.readError(name)
                #expect(error == nil)
                return await client.problems().count == 1
            }
            #expect(isReported)
        }
    }

    @Test("the mirror itself is skipped, and chunkd's own settings take precedence") func precedence() throws {
        try directory.write(
            "r.example_5000_/hosts.toml",
            "ca = \"ca.crt\"\n[host.\"http://localhost:4712\"]\n[host.\"https://node.example\"]\n")
        try directory.write("r.example_5000_/ca.crt", "pem")
        try directory.write("r.example:5000/hosts.toml", "server = \"https://ignored.example\"")
        func endpoints(_ own: HostConfiguration?) throws -> [String] {
            var configuration: RegistryConfiguration = configuration(own.map { ["r.example:5000": $0] } ?? [:])
            configuration.mirrorPort = 4712
            return try configuration.pullEndpoints(of: "r.example:5000").map { endpoint in
                let security: TransferSecurity = configuration.security(endpoint.key, route: endpoint.route)
                return "\(endpoint.origin) \(security.caFile ?? (security.authorities == nil ? "system" : "node"))"
            }
        }
        #expect(try endpoints(nil) == ["https://node.example system", "https://r.example:5000 node"])
        #expect(
            try endpoints(HostConfiguration(mirrors: ["own.example"], caFile: "/own.crt")) == [
                "https://own.example system", "https://r.example:5000 /own.crt",
            ])
        #expect(try endpoints(HostConfiguration(usesPlainHTTP: true)).last?.hasPrefix("http://r.example:5000") == true)
    }

    @Test("CAs and client certificates apply, and other processes get neither the certificate nor the headers")
    func tls() async throws {
        let pki: TestPKI = try TestPKI(in: directory)
        let server: FakeRegistry = try FakeRegistry(accepting: "none", tls: pki)
        let file: String = "\(registry)/hosts.toml"
        try directory.write(file, "server = \"https://\(server.host)\"")
        try await RegistryClient.with(configuration()) { (client: RegistryClient) async throws in
            #expect(try await client.readError("\(registry)/app")?.transfer == .certificate)
        }
        try directory.write(file, "server = \"https://\(server.host)\"\nskip_verify = true")
        try await RegistryClient.with(configuration()) { (client: RegistryClient) async throws in
            #expect(try await client.readError("\(registry)/app") == nil)
        }
        try directory.write(
            file,
            """
            server = "https://\(server.host)"
            ca = ["../tls/client.crt", "../tls/ca.crt"]
            client = [["../tls/client.crt", "../tls/client.key"]]
            header = { X-Test = "secret" }
            """)
        try await RegistryClient.with(configuration()) { (client: RegistryClient) async throws in
            #expect(try await client.readError("\(registry)/app") == nil)
            #expect(server.requests.last?.hasSuffix("header=secret client=True") == true)
            // This client shares the first one's connections.
            let caller: RegistryClient = RegistryClient(client, showing: .given(nil, registry: registry))
            #expect(try await caller.readError("\(registry)/app") == nil)
            #expect(server.requests.last?.hasSuffix("header=None client=False") == true)
        }
        var shared: RegistryConfiguration = configuration()
        shared.servesOthers = true
        try await RegistryClient.with(shared) { (client: RegistryClient) async throws in
            #expect(try await client.readError("\(registry)/app") == nil)
        }
        #expect(server.count("client=True") == 1)
    }

    @Test("Docker's certificate files apply without a hosts.toml") func dockerFiles() async throws {
        let pki: TestPKI = try TestPKI(in: directory)
        let server: FakeRegistry = try FakeRegistry(accepting: "none", tls: pki)
        for (name, source) in [
            ("ca.crt", pki.caFile), ("a.cert", pki.clientCertificateFile), ("a.key", pki.clientKeyFile),
        ] { try directory.write("\(server.host)/\(name)", TemporaryDirectory.text(of: source)) }
        // An entry of its own turns off the exception for local registries, so the certificate is verified.
        try await RegistryClient.with(configuration([server.host: HostConfiguration()])) {
            (client: RegistryClient) async throws in
            #expect(try await client.readError("\(server.host)/app") == nil)
        }
        #expect(server.requests.last?.hasSuffix("client=True") == true)
    }

    @Test("a pull's credentials go to containerd's hosts and to their token servers") func credentials() async throws {
        let cache: FakeRegistry = try FakeRegistry()
        // Another name is another host to the realm rule.
        try cache.accept(["one"], realm: "http://\(cache.host.replacing("127.0.0.1", with: "localhost"))/token")
        try directory.write("_default/hosts.toml", "[host.\"http://\(cache.host)\"]")
        var configuration: RegistryConfiguration = configuration()
        configuration.pullCredentials = PullCredentialStore(.memory, directory: directory.path)
        try await RegistryClient.with(configuration) { (client: RegistryClient) async throws in
            let name: String = "\(registry)/app"
            // The registry itself is unreachable, but the caller must learn that credentials would help.
            let anonymous: RegistryClient = RegistryClient(client, showing: .given(nil, registry: registry))
            #expect(try await anonymous.readError(name)?.code == .unauthorized)
            let caller: RegistryClient = RegistryClient(client, showing: .given(.user("one"), registry: registry))
            #expect(try await caller.readError(name) == nil)
            #expect(try await client.readError(name) != nil)
            await client.pullCredentials?.store(.user("one"), for: try Reference(name))
            #expect(try await client.readError(name) == nil)
        }
    }

    @Test("a request for another process never reaches the mirror's own port") func noLoop() async throws {
        let server: FakeRegistry = try FakeRegistry(accepting: "none")
        var configuration: RegistryConfiguration = RegistryConfiguration(
            hosts: [server.host: HostConfiguration(usesPlainHTTP: true)])
        configuration.servesOthers = true
        configuration.mirrorPort = server.host.split(separator: ":").last.flatMap { Int($0) }
        try await RegistryClient.with(configuration) { (client: RegistryClient) async throws in
            #expect(try await client.readError("\(server.host)/app")?.transfer == .addressRefused)
        }
        #expect(server.requests == [])
    }
}
