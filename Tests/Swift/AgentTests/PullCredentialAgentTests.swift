import ChunkCore
import ControlAPI
import HTTPServing
import HTTPTransfer
import LinuxSystem
import Logging
import OCISpec
import Settings
import TestSupport
import Testing

@testable import Agent
@testable import Images
@testable import Mirror
@testable import RegistryClient
@testable import PullTestSupport
@testable import AgentTestSupport

@Suite("The agent with the credentials of pulls", .serialized, .timeLimit(.minutes(2))) struct PullCredentialAgentTests
{
    let fixture: AgentFixture
    let credential: RegistryCredential = .password(username: "u", password: "p")

    init() throws { fixture = try AgentFixture() }

    /// Runs an agent that mirrors every registry, configured as the program configures it.
    private func run(
        _ change: (inout AgentSettings) -> Void = { _ in }, _ body: (AgentRuntime) async throws -> Void
    ) async throws {
        let settings: AgentSettings = fixture.settings { settings in
            (settings.mirror.enabled, settings.mirror.registries, settings.mirror.listen.port) = (true, ["*"], 0)
            settings.credentials.fromPulls = .disk
            settings.hostsDirectory = fixture.directory.path + "/certs.d"
            settings.registriesDirectory = ""
            change(&settings)
        }
        let agent: AgentRuntime = try AgentRuntime(
            AgentRuntime.Configuration(
                settings: settings, registry: try settings.registryConfiguration(userAgent: "test", keeping: nil)),
            logger: Logger(label: "test") { _ in SwiftLogNoOpLogHandler() })
        let running: Task<Void, any Error> = Task { try await agent.run() }
        do {
            try await agent.images.sync.waitUntilSynced()
            try await body(agent)
        } catch { Issue.record(error) }
        agent.stop()
        try await running.value
    }

    /// The status with which the mirror answers a request for the manifest.
    private func pull(_ image: PushedImage, _ agent: AgentRuntime, _ authorization: String? = nil) async -> Int? {
        let target: String =
            "/v2/\(image.repository.repository)/manifests/\(image.manifest)?ns=\(image.repository.registry)"
        let call: ServerRequest = ServerRequest(
            method: "GET", target: target, fields: authorization.map { [(name: "Authorization", value: $0)] } ?? [])
        return await agent.mirror?.service.respond(to: call).status
    }

    @Test(
        "accepted credentials serve the agent, also after a restart, and never another caller",
        arguments: [false, true])
    func privateImage(usesNodeCredentials: Bool) async throws {
        let registry: RegistryFixture = try RegistryFixture.start(auth: .password)
        let image: PushedImage = try await PushedImage.push(
            to: registry, "a", layers: [1000], credential: credential)
        try await run({ $0.mirror.usesNodeCredentials = usesNodeCredentials }) { (agent: AgentRuntime) async throws in
            #expect(await pull(image, agent) == 401)
            #expect(await pull(image, agent, MirrorRig.bad) == 404)
            #expect(await agent.registry.pullCredentials?.credentials(for: image.repository.name) == [])
            await #expect(throws: RegistryError.self) { try await agent.registry.manifest(image.pulled) }
            #expect(await pull(image, agent, MirrorRig.good) == 200)
            #expect(try await agent.registry.blobSize(image.digests[1], of: image.repository) == 1000)
            #expect(await pull(image, agent) == 401)
            #expect(await !agent.registry.isAnonymous(image.pulled))
        }
        try await run { (agent: AgentRuntime) async throws in
            #expect(try await agent.registry.blobSize(image.digests[1], of: image.repository) == 1000)
        }
        try await run({ ($0.credentials.fromPulls, $0.hostsDirectory) = (.off, "") }) {
            (agent: AgentRuntime) async throws in
            await agent.forgetUnneededCredentials()
            #expect(!Directory.exists(fixture.state + "/agent/pull-credentials.json"))
            #expect(await !agent.registry.isAnonymous(image.pulled))
        }
    }

    @Test("a public image stays public when a pull has credentials") func publicImage() async throws {
        let image: PushedImage = try await PushedImage.push(to: fixture.registry, "a", layers: [1000])
        try await run { (agent: AgentRuntime) async throws in
            #expect(await pull(image, agent, MirrorRig.good) == 200)
            #expect(await agent.registry.isAnonymous(image.pulled))
        }
    }

    @Test("behind a proxy with credentials only named registries are mirrored") func proxy() async throws {
        let image: PushedImage = try await PushedImage.push(to: fixture.registry, "a", layers: [1000])
        for (registries, status) in [(["*"], 404), (["*", fixture.host], 200)] {
            // Loopback registries are always reached directly, so nothing connects to the proxy.
            try await run({ ($0.proxy.https, $0.mirror.registries) = ("http://u:p@\(fixture.host)", registries) }) {
                (agent: AgentRuntime) async throws in
                #expect(await pull(image, agent) == status)
            }
        }
    }

    @Test("credentials of pulls and requests are kept while an image of their repository is incomplete")
    func deletion() async throws {
        var random: SeededGenerator = SeededGenerator(seed: 1)
        let image: TestImage = try await TestImage.push(
            random.bytes(1 << 20), to: "\(fixture.host)/app:1", compressed: false, host: fixture.host)
        let repositories: [Reference] = [try Reference(image.reference), try Reference("\(fixture.host)/unused")]
        // As every earlier release wrote it.
        let requestFile = fixture.state + "/agent/request-credentials.json"
        let entry = #"{"credentials":[{"username":"u","password":"p"}],"pulledAt":0}"#
        func requested(_ agent: AgentRuntime) async -> [Bool] {
            await agent.forgetUnneededCredentials()
            var result: [Bool] = []
            for repository in repositories {
                result.append(await agent.registry.credentials(ofEarlierRequestsFor: repository) == [credential])
            }
            return result
        }
        func stored(_ agent: AgentRuntime) async -> [Bool] {
            await agent.forgetUnneededCredentials()
            var result: [Bool] = []
            for repository in repositories {
                result.append(await agent.registry.pullCredentials?.credentials(for: repository.name) == [credential])
            }
            return result
        }
        try await run { (agent: AgentRuntime) async throws in
            _ = try await agent.service.mount(MountRequest(reference: image.reference))
            fixture.registry.pause()
            for repository in repositories {
                await agent.registry.pullCredentials?.store(credential, for: repository, now: 0)
            }
            #expect(await Wait.eventually(.seconds(30)) { await stored(agent) == [true, false] })
        }
        let entries = repositories.map { "\"\($0.name)\":\(entry)" }.joined(separator: ",")
        try Directory.replaceFile(requestFile, Array("{\(entries)}".utf8))
        try await run { (agent: AgentRuntime) async throws in
            #expect(await Wait.eventually(.seconds(30)) { await requested(agent) == [true, false] })
            fixture.registry.resume()
            _ = try await agent.service.prefetch(PrefetchRequest(reference: image.reference)) { _ in }
        }
        try await run { (agent: AgentRuntime) async throws in
            #expect(await Wait.eventually(.seconds(30)) { await stored(agent) == [false, false] })
            #expect(await Wait.eventually(.seconds(30)) { await requested(agent) == [false, false] })
            #expect(await Wait.eventually(.seconds(30)) { !Directory.exists(requestFile) })
        }
    }
}
