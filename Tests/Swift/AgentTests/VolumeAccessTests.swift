import ChunkCore
import ControlAPI
import Logging
import OCISpec
import RegistryClient
import Settings
import Synchronization
import TestSupport
import Testing

@testable import Agent
@testable import AgentTestSupport

@Suite(.timeLimit(.minutes(2))) struct VolumeAccessTests {
    private let fixture: AgentFixture

    init() throws { fixture = try AgentFixture() }

    private func push(to host: String, _ credential: RegistryCredential? = nil) async throws -> TestImage {
        var random = SeededGenerator(seed: 3)
        return try await TestImage.push(
            random.bytes(1 << 19), to: "\(host)/test/data:1", compressed: false, host: host, credential: credential)
    }

    /// Nil if the volume was mounted.
    private func refusal(
        _ agent: AgentRuntime, _ reference: String, _ credentials: VolumeCredentials? = nil
    ) async throws -> ControlError.Code? {
        let request = VolumeRequest(reference: reference, credentials: credentials)
        do { _ = try await agent.service.mountVolume(request) { _ in } } catch let error as ControlError {
            return error.code
        }
        return nil
    }

    @Test(arguments: [false, true])
    func aMountedImageStillNeedsThePodsOwnCredentials(nodeHasCredentials: Bool) async throws {
        let registry = try RegistryFixture.start(auth: .password)
        let credential = RegistryCredential.password(username: "u", password: "p")
        let image = try await push(to: registry.host, credential)
        let settings = fixture.settings(without: [.hydration]) { $0.registriesDirectory = "" }
        var configuration = try settings.registryConfiguration(userAgent: "test", keeping: nil)
        configuration.hosts[registry.host] = .init(
            usesPlainHTTP: true, credential: nodeHasCredentials ? credential : nil)
        let agent = try AgentRuntime(
            AgentRuntime.Configuration(settings: settings, registry: configuration),
            logger: Logger(label: "test") { _ in SwiftLogNoOpLogHandler() })
        let running = Task { try await agent.run() }
        do {
            let config = #"{"auths": {"\#(registry.host)": {"auth": "dTpw"}}}"#
            #expect(try await refusal(agent, image.reference, .init(username: "u", password: "p\n")) == nil)
            #expect(try await refusal(agent, image.reference, .init(dockerConfig: config)) == nil)
            let wrong: [VolumeCredentials?] = [nil, .init(), .init(username: "u", password: "x"), .init(token: "p")]
            for reference in [image.reference, "\(image.reference)@\(image.manifest)"] {
                for credentials in wrong { #expect(try await refusal(agent, reference, credentials) == .unauthorized) }
            }
            for digest in ["\(image.manifest)", image.manifest.short] {
                #expect(try await refusal(agent, digest) == .invalidRequest)
            }
            #expect(try await refusal(agent, "\(fixture.host)/test/data@\(image.manifest)") == .notFound)
            // Later downloads use the accepted credentials.
            let rest = try await agent.service.prefetch(PrefetchRequest(reference: "\(image.manifest)")) { _ in }
            #expect(rest.filledChunks == UInt64(image.chunkCount))
        } catch { Issue.record(error) }
        agent.stop()
        try await running.value
        registry.stop()
    }

    @Test func anOutageRefusesAVolumeButNotAMount() async throws {
        let image = try await push(to: fixture.host)
        try await fixture.run { (agent: AgentRuntime) async throws in
            #expect(try await refusal(agent, image.reference) == nil)
            fixture.registry.stop()
            #expect(try await refusal(agent, image.reference) == .unreachable)
            #expect(try await agent.service.mount(MountRequest(reference: image.reference)).alreadyMounted)
        }
    }

    @Test func aCallThatWaitsReportsItsPhase() async throws {
        let image = try await push(to: fixture.host)
        try await fixture.run { (agent: AgentRuntime) async throws in
            let phases = Mutex<[String]>([])
            fixture.registry.pause()
            let reply = try await agent.service.mountVolume(VolumeRequest(reference: image.reference)) { report in
                phases.withLock { $0.append(report.phase) }
                fixture.registry.resume()
            }
            let first = phases.withLock { $0.first }
            #expect(first == "resolve" && reply.manifestDigest == image.manifest && reply.pinnedReference == nil)
        }
    }
}
