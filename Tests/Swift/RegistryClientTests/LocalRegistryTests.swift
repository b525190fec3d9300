import HTTPTransfer
import OCISpec
import TestSupport
import Testing

@testable import RegistryClient

/// Registries on this machine for which nothing is configured.
@Suite(.timeLimit(.minutes(2))) struct LocalRegistryTests {
    private func client(hosts: [String: HostConfiguration] = [:], dockerConfig: String? = nil) -> RegistryClient {
        RegistryClient(
            configuration: RegistryConfiguration(
                hosts: hosts, loginFiles: dockerConfig.map { [$0] } ?? [],
                retry: RetryPolicy(maxAttempts: 2, baseDelay: .milliseconds(1))))
    }

    @Test(arguments: ["127.0.0.1", "localhost"]) func aPlainOneWorksAtOnce(name: String) async throws {
        let registry = try RegistryFixture.start()
        let reference = try Reference("\(name):\(registry.port)/app:1")
        let image = try SampleImage(size: 100_000)
        let client = client()
        try await image.push(client, to: reference)
        #expect(try await client.manifest(reference).descriptor.size > 0)
        let part = Bytes()
        _ = try await client.blobRange(
            image.descriptor.digest, of: reference, range: 10..<5000, totalSize: image.descriptor.size, sink: part.take)
        #expect(part.all == Array(image.blob[10..<5000]))
        try await client.ping(registry: "\(name):\(registry.port)")
    }

    @Test func aPlainMirrorWorksAtOnce() async throws {
        let registry = try RegistryFixture.start()
        let image = try SampleImage(size: 100_000)
        try await image.push(client(), to: try Reference("\(registry.host)/app:1"))
        // The registry itself does not exist.
        let mirrored = client(hosts: ["registry.invalid": HostConfiguration(mirrors: [registry.host])])
        #expect(try await mirrored.manifest(try Reference("registry.invalid/app:1")).descriptor.size > 0)
    }

    @Test func aPlainOneIsNeverSentALogin() async throws {
        let port = try Ports.free()
        let host = "127.0.0.1:\(port)"
        // A client that shows a login gets another status, which appears in the log.
        let nginx = try NginxFixture(
            port: port,
            servers: """
                server { listen 127.0.0.1:\(port); location / { if ($http_authorization) { return 418; }
                    add_header WWW-Authenticate 'Basic realm="x"' always; return 401; } }
                """)
        let directory = try TemporaryDirectory()
        // u:secret
        try directory.write("config.json", #"{"auths": {"\#(host)": {"auth": "dTpzZWNyZXQ="}}}"#)
        let file = directory.path + "/config.json"
        let error = await #expect(throws: RegistryError.self) {
            try await client(dockerConfig: file).ping(registry: host)
        }
        #expect(error?.code == .unauthorized)
        #expect(error?.message.contains("registries.\(host).plainHTTP: true") == true, "\(error?.message ?? "")")
        #expect(await Wait.eventually(.seconds(20)) { nginx.accessLog.contains(" 401 ") })
        #expect(!nginx.accessLog.contains(" 418 "))
        // Told to, it sends it.
        let told = client(hosts: [host: HostConfiguration(usesPlainHTTP: true)], dockerConfig: file)
        await #expect(throws: RegistryError.self) { try await told.ping(registry: host) }
        #expect(await Wait.eventually(.seconds(20)) { nginx.accessLog.contains(" 418 ") })
    }

    @Test func aConfiguredOneAndOneWithTLSAreNotAskedWithout() async throws {
        let registry = try RegistryFixture.start()
        let configured = client(hosts: [registry.host: HostConfiguration()])
        var error = await #expect(throws: RegistryError.self) { try await configured.ping(registry: registry.host) }
        #expect(error?.transfer == .tls)

        let secure = try RegistryFixture.start(tls: true)
        error = await #expect(throws: RegistryError.self) { try await client().ping(registry: secure.host) }
        #expect(error?.transfer == .certificate)
    }
}
