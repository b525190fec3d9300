import HTTPTransfer
import OCISpec
import TestSupport
import Testing

@testable import RegistryClient

@Suite(.timeLimit(.minutes(2))) struct RedirectTests {
    @Test(arguments: [HostedRegistry.Profile.ecr, .artifactRegistry, .quay])
    func parallelRangesShareOneRedirect(profile: HostedRegistry.Profile) async throws {
        let blob: HostedBlob = try HostedBlob(profile, firstByte: .seconds(100))
        try await blob.push()
        let requests: [HostedRegistry.Request] = try await blob.registry.requests { try await blob.readInParallel() }
        #expect(requests.count { $0.path.hasPrefix("/v2/") } == 1)
        #expect(requests.count { $0.status == 206 } == 8)
    }

    @Test(arguments: [400, 401, 403, 404, 302, 200])
    func anExpiredURLIsReplaced(status: Int) async throws {
        let blob: HostedBlob = try HostedBlob(.artifactRegistry, ["expired_url_status": "\(status)"])
        try await blob.push()
        try await blob.read()
        try blob.registry.set(["url_generation": "1"])
        let requests: [HostedRegistry.Request] = try await blob.registry.requests {
            for _ in 0..<2 { try await blob.read() }
        }
        #expect(requests.map(\.status) == [status, 302, 206, 206])
    }

    @Test func parallelRangesReplaceAnExpiredURLOnce() async throws {
        let blob = try HostedBlob(.ecr)
        try await blob.push()
        try await blob.read()
        try blob.registry.set(["url_generation": "1"])
        let requests = try await blob.registry.requests { try await blob.readInParallel() }
        #expect(requests.count { $0.path.hasPrefix("/v2/") } == 1)
        #expect(requests.count { $0.status == 206 } == 8)
    }

    @Test func aSignedURLOutlivesAFailureOfItsStoreWhileTheRegistryIsThrottled() async throws {
        let blob: HostedBlob = try HostedBlob(.ecr)
        try await blob.push()
        try await blob.read()
        try blob.registry.set(["is_throttled": "true", "store_is_down": "true"])
        await #expect(throws: RegistryError.self) { try await blob.read() }
        try blob.registry.set(["store_is_down": "false"])
        try await blob.read()
    }

    @Test func theChallengeOfAnotherRegistryIsAnsweredWithoutTheFirstOnesCredentials() async throws {
        let blob: HostedBlob = try HostedBlob(.plain, ["auth": #""bearer""#, "forwards": "true"])
        try await blob.push()
        try await blob.read()
        let again: [HostedRegistry.Request] = try await blob.registry.requests { try await blob.read() }
        #expect(again.map(\.status) == [206])
        let shown: Set<String> = Set(blob.registry.requests.filter { !$0.isToAPI }.map(\.authorization))
        #expect(shown == ["-", "outer-token"])
    }

    @Test(arguments: [false, true])
    func aRedirectCannotUseTheCredentialsOfAnotherRegistry(servesOthers: Bool) async throws {
        let blob: HostedBlob = try HostedBlob(.plain) { registry, configuration in
            configuration.hosts[registry.host]?.credential = nil
            configuration.hosts[registry.outerHost] = HostConfiguration(usesPlainHTTP: true, credential: .user("outer"))
            configuration.servesOthers = servesOthers
        }
        try await blob.push()
        try blob.registry.set(["forwards": "true", "outer_password": #""outer""#])
        let error = await #expect(throws: RegistryError.self) { try await blob.read() }
        #expect(error?.message.contains("never sent after a redirect") == true)
        await #expect(throws: RegistryError.self) { try await blob.push() }
        #expect(!blob.registry.requests.contains { $0.authorization == "outer" })
    }

    @Test func anExpiredURLIsReplacedWhenItsErrorPageHasNoLength() async throws {
        let blob: HostedBlob = try HostedBlob(.ecr, ["expired_url_status": "200", "expired_page_has_length": "false"])
        try await blob.push()
        try await blob.read()
        try blob.registry.set(["url_generation": "1"])
        let requests: [HostedRegistry.Request] = try await blob.registry.requests {
            for _ in 0..<2 { try await blob.read(at: 400_000) }
        }
        #expect(requests.map(\.status) == [200, 307, 206, 206])
    }

    @Test func theRegistrysCAIsTrustedForItsStoreUnlessThatHasItsOwn() async throws {
        let pki: TestPKI = try TestPKI(in: TemporaryDirectory())
        let blob: HostedBlob = try HostedBlob(.ecr, tls: pki)
        try await blob.push()
        try await blob.read()

        var configuration: RegistryConfiguration = blob.client.configuration
        configuration.hosts[blob.registry.outerHost] = HostConfiguration(caFile: pki.clientCertificateFile)
        blob.client.reconfigure(configuration)
        let error: RegistryError? = await #expect(throws: RegistryError.self) { try await blob.read() }
        #expect(error?.message.contains("registries.\(blob.registry.outerHost).caFile") == true)
    }

    @Test(arguments: [
        ("registry.gitlab.com", "https://gitlab.com/jwt/auth", true),
        ("registry.corp.example", "https://gitlab.corp.example/jwt/auth", true),
        ("registry.digitalocean.com", "https://api.digitalocean.com/v2/registry/auth", true),
        ("registry.gitlab.com", "https://gitlab.com.example/jwt/auth", false),
        ("registry.corp.example", "https://other.corp.example/token", false),
        ("images.corp.example", "https://corp.example/token", false),
        ("registry.example", "https://gitlab.example/token", false),
    ])
    func usualTokenServersGetCredentials(registry: String, realm: String, isAllowed: Bool) throws {
        let endpoint: Endpoint = try RegistryConfiguration().origin(of: registry)
        let request: TokenRequest? = try? TokenRequest(
            TokenKey(endpoint: endpoint, scopes: []), realm: realm, service: nil, credential: .user("p"),
            host: HostConfiguration(), hosts: [:])
        #expect((request != nil) == isAllowed)
    }

    @Test(
        arguments: [
            ("/v2/a/b/blobs/sha256:0?x=/blobs/y", "a/b"), ("/v2/blobs/manifests/1", "blobs"),
            ("/v2/a/blobs/uploads/1", "a"), ("/v2/blobs/x", nil), ("/v2/", nil), ("/store/a/blobs/x", nil),
            ("/v2/A:pull,push/blobs/x", nil),
        ] as [(String, String?)])
    func theRepositoryOfARedirect(target: String, repository: String?) throws {
        let url: HTTPURL = try HTTPURL("https://r.example" + target)
        #expect(RegistryCall.repository(in: url) == repository)
    }

    @Test func aMirrorWithAPathPrefixServesBlobs() async throws {
        let cache: HostedBlob = try HostedBlob(.harbor)
        try await cache.push()
        let origin: HostedRegistry = try HostedRegistry(.plain)
        var configuration: RegistryConfiguration = cache.client.configuration
        configuration.hosts[origin.host] = HostConfiguration(
            usesPlainHTTP: true, mirrors: [cache.registry.host + "/test"])
        cache.client.reconfigure(configuration)
        let descriptor: Descriptor = Descriptor(mediaType: "", digest: HostedBlob.digest, size: HostedBlob.size)
        let bytes: [UInt8] = try await cache.client.blob(descriptor, of: Reference(origin.host + "/blob"), limit: .max)
        #expect(bytes.count == HostedBlob.content.count)
        #expect(origin.requests.isEmpty)
    }
}
