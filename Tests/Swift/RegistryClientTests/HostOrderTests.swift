import ChunkCore
import HTTPTransfer
import OCISpec
import TestSupport
import Testing

@testable import RegistryClient

@Suite("A pull-through cache is not skipped", .timeLimit(.minutes(2))) struct HostOrderTests {
    let directory: TemporaryDirectory
    let registry: FakeRegistry
    let cache: FakeRegistry

    private var name: String { "\(registry.host)/app" }

    init() throws {
        directory = try TemporaryDirectory()
        registry = try FakeRegistry(accepting: "none")
        cache = try FakeRegistry(accepting: "cache")
        try writeHosts()
    }

    private func writeHosts(_ cacheSettings: String = "") throws {
        try directory.write(
            "\(registry.host)/hosts.toml",
            "server = 'http://\(registry.host)'\n[host.'http://\(cache.host)']\n\(cacheSettings)\n")
    }

    private func configuration(servesOthers: Bool) -> RegistryConfiguration {
        var configuration = RegistryConfiguration()
        configuration.routes = HostRoutes(path: directory.path)
        configuration.pullCredentials = PullCredentialStore(.memory, directory: directory.path)
        configuration.servesOthers = servesOthers
        return configuration
    }

    private func caller(_ password: String?, _ mirror: RegistryClient) -> RegistryClient {
        RegistryClient(mirror, showing: .given(password.map { .user($0) }, registry: registry.host))
    }

    @Test func theMirrorGoesOnOnlyWhereContainerdWould() async throws {
        try await RegistryClient.with(configuration(servesOthers: true)) { (mirror: RegistryClient) async throws in
            #expect(try await caller(nil, mirror).readError(name)?.isLeftToContainerd == true)
            try cache.accept([], otherwise: 429)
            #expect(try await caller("other", mirror).readError(name)?.isLeftToContainerd == true)
            #expect(registry.requests == [])
            for status in [401, 403, 404, 500] {
                try cache.accept([], otherwise: status)
                #expect(try await caller("other", mirror).readError(name) == nil, "after \(status)")
            }
            #expect(registry.requests.count == 4)
        }
    }

    @Test func theMirrorAsksAFailedCacheEveryTime() async throws {
        try await RegistryClient.with(configuration(servesOthers: true)) { (mirror: RegistryClient) async throws in
            let client: RegistryClient = caller("cache", mirror)
            try cache.accept([], otherwise: 500)
            #expect(try await client.readError(name) == nil)
            try cache.accept(["cache"])
            #expect(try await client.readError(name) == nil)
            _ = try await client.blobRange(
                FakeRegistry.digest, of: Reference(name), range: 0..<4, bypassingCaches: true
            ) {
                _ in .continue
            }
            #expect(registry.requests.count == 1)
            cache.stop()
            for _ in 0..<3 { #expect(try await client.readError(name) == nil) }
        }
    }

    @Test func aHostWhoseHeaderIsWithheldIsTheLast() async throws {
        try writeHosts("header = {X-Test = 'secret'}")
        try cache.accept([], otherwise: 404)
        try await RegistryClient.with(configuration(servesOthers: true)) { (mirror: RegistryClient) async throws in
            #expect(try await caller("other", mirror).readError(name)?.code == .notFound)
            #expect(registry.requests == [] && cache.count("secret") == 0)
            let keyed = RegistryClient(
                mirror, showing: .given(.user("other"), registry: registry.host), hasHostsKey: true)
            #expect(try await keyed.readError(name) == nil)
            #expect(cache.count("header=secret") > 0 && registry.count("secret") == 0)
            #expect(!keyed.anonymous(at: registry.host).configuration.hasHostsKey)
        }
    }

    @Test func aCacheWithAnUnknownCertificateIsNotSkipped() async throws {
        let secure = try FakeRegistry(accepting: "none", tls: try TestPKI(in: directory))
        try directory.write(
            "\(registry.host)/hosts.toml", "server = 'http://\(registry.host)'\n[host.'https://\(secure.host)']\n")
        try await RegistryClient.with(configuration(servesOthers: true)) { (mirror: RegistryClient) async throws in
            #expect(try await caller(nil, mirror).readError(name)?.transfer == .certificate)
            let image = try Reference(name + ":1")
            #expect(await mirror.mirrorThatRejects(image) == secure.host)
        }
        #expect(registry.requests == [])
    }

    @Test func unknownHostsAreLeftToContainerd() async throws {
        try writeHosts("ca = ")
        try await RegistryClient.with(configuration(servesOthers: true)) { (mirror: RegistryClient) async throws in
            #expect(try await caller(nil, mirror).readError(name)?.code == .configuration)
            #expect(mirror.hasMirrors(registry.host))
        }
    }

    @Test func theAgentNoticesACacheThatRejectsIt() async throws {
        let image = try Reference("\(name)@\(FakeRegistry.digest)")
        try await RegistryClient.with(configuration(servesOthers: false)) { (agent: RegistryClient) async throws in
            #expect(await agent.mirrorThatRejects(image) == cache.host)
            #expect(try await agent.readError(name) == nil, "the reads of running containers go on")
            await agent.pullCredentials?.store(.user("cache"), for: image)
            #expect(await agent.mirrorThatRejects(image) == nil)
        }
    }

    @Test func theSearchForIndexesKeepsTheCachesPasswordFromTheRegistry() async throws {
        let image = try Reference("\(name)@\(FakeRegistry.digest)")
        try registry.accept(["other"])
        try cache.accept([], otherwise: 404)
        try await RegistryClient.with(configuration(servesOthers: false)) { (agent: RegistryClient) async throws in
            await agent.pullCredentials?.store(.user("cache"), for: image)
            let found: [Descriptor] = try await agent.referrers(of: FakeRegistry.digest, artifactType: "a/b", in: image)
            #expect(found.isEmpty && registry.count("/referrers/") > 0 && registry.count("password=cache") == 0)
        }
    }
}
