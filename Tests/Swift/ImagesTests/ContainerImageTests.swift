import ChunkCore
import HTTPTransfer
import Integrity
import OCISpec
import RegistryClient
import Settings
import Telemetry
import TestSupport
import Testing

@testable import Agent
@testable import AgentTelemetry
@testable import ControlAPI
@testable import Mirror
@testable import AgentTestSupport
@testable import PullTestSupport

@Suite("Images for containers", .timeLimit(.minutes(2)))
struct ContainerImageTests {
    private let raw = (0..<(1 << 20)).map { UInt8(truncatingIfNeeded: $0 &* 31 >> 7) }

    private func image(_ fixture: AgentFixture, _ name: String) async throws -> TestImage {
        try await TestImage.push(raw, to: "\(fixture.host)/test/\(name):1", compressed: true, host: fixture.host)
    }

    private func count(_ agent: AgentRuntime, _ result: ContainerImageResult) -> UInt64 {
        agent.metrics.containerImages[result.rawValue].value
    }

    @Test("an image that chunksnap asks for is mounted by its digest, whatever its tag means now")
    func mounted() async throws {
        let fixture = try AgentFixture()
        let image = try await image(fixture, "lazy")
        // The tag moves on.
        _ = try await TestImage.push(
            [1, 2, 3], to: image.reference, compressed: true, host: fixture.host)
        try await fixture.run { (agent) throws in
            #expect(try await agent.pull(image.manifest, image.reference) == .mounted)
            let stored = try await agent.service.images().images
            #expect(stored.map(\.references) == [[image.reference]] && stored.first?.mounted == true)
            #expect(count(agent, .mounted) == 1)
        }
    }

    @Test("an ordinary image is containerd's to unpack, and one that no registry knows now is not decided")
    func others() async throws {
        let fixture = try AgentFixture()
        let reference = "\(fixture.host)/test/ordinary:1"
        let client = RegistryClient(
            configuration: RegistryConfiguration(hosts: [fixture.host: HostConfiguration(usesPlainHTTP: true)]))
        let target = try Reference(reference)
        let pushed = SHA256.hash([1, 2, 3])
        _ = try await client.push(.bytes([1, 2, 3]), digest: pushed, to: target)
        let descriptor = Descriptor(mediaType: MediaTypes.ociConfig, digest: pushed, size: 3)
        let layer = Descriptor(mediaType: MediaTypes.ociLayerGzip, digest: pushed, size: 3)
        let manifest = try await client.pushManifest(
            try OCIJSON.encode(Manifest(config: descriptor, layers: [layer])), mediaType: MediaTypes.ociManifest,
            to: target)
        await client.shutDown()
        try await fixture.run { (agent) throws in
            #expect(try await agent.pull(manifest, reference) == .leftToContainerd)
            #expect(count(agent, .oci) == 1)
            fixture.registry.stop()
            #expect(try await agent.pull(manifest, reference) == .leftToContainerd, "what it is does not change")
            #expect(try await agent.pull(pushed, reference) == .undecided, "containerd may have another source")
            #expect(count(agent, .undecided) == 1)
        }
        // This chunkd has never reached it: containerd may.
        try await fixture.run { (agent) throws in
            #expect(try await agent.pull(pushed, reference) == .undecided)
            #expect(count(agent, .undecided) == 1)
        }
    }

    @Test("with the mirror in front of every registry, containerd also gets a pull whose registry is silent")
    func neverPostponed() async throws {
        let fixture = try AgentFixture()
        let image = try await image(fixture, "lazy")
        var settings = fixture.settings()
        settings.mirror.enabled = true
        settings.mirror.listen.port = 0
        settings.mirror.registries = ["*"]
        try await fixture.run(settings) { (agent) throws in
            #expect(try await agent.pull(image.manifest, image.reference) == .mounted)
            fixture.registry.stop()
            #expect(try await agent.pull(SHA256.hash([1]), image.reference) == .undecided)
            #expect(count(agent, .undecided) == 1)
        }
    }

    @Test("while a registry gives no manifests, an image that may be chunkd's is undecided, and an ordinary one is not")
    func badMinute() async throws {
        let fixture = try AgentFixture()
        let registry = try PythonServer.start(module: "limited_registry")
        try await fixture.run(others: [registry.host]) { (agent) throws in
            func ask(_ name: String, _ seed: UInt8) async throws -> PullOutcome {
                try await agent.pull(
                    SHA256.hash([seed]), "\(registry.host)/\(name)/app:1", firstLayer: SHA256.hash([seed, 0]))
            }
            let start = ContinuousClock.now
            #expect(try await ask("chunkd", 1) == .undecided)
            #expect(try await ask("ordinary", 2) == .leftToContainerd)
            #expect(ContinuousClock.now - start < .seconds(10), "it waited as the registry wished")
            #expect(count(agent, .undecided) == 1 && count(agent, .oci) == 1)
            let requests = registry.log.count
            #expect(try await ask("ordinary", 2) == .leftToContainerd)
            #expect(registry.log.count == requests, "it was known")
            #expect(try await ask("chunkd", 2) == .undecided, "another repository's byte decided")
        }
    }

    @Test("what passed through the mirror is not asked of the registry again")
    func countedOnce() async throws {
        let fixture = try AgentFixture()
        let image = try await image(fixture, "once")
        let settings = fixture.settings { settings in
            settings.mirror.enabled = true
            settings.mirror.listen.port = 0
            settings.mirror.registries = [fixture.host]
            settings.mirror.quotaBytes = 1 << 30
        }
        try await fixture.run(settings) { (agent) throws in
            let port = try #require(agent.mirror?.port)
            let client = TransferClient()
            let path = "/v2/test/once/manifests/\(image.manifest)"
            let pulled = try await client.perform(
                TransferRequest(url: "http://127.0.0.1:\(port)\(path)?ns=\(fixture.host)"),
                sink: .collecting(limit: 1 << 20))
            #expect(pulled.head.status == 200)
            await client.shutDown()
            func manifests() -> Int {
                fixture.registry.log.split(separator: "\n").count { $0.contains("GET \(path)") }
            }
            #expect(await fixture.registry.hasLogged("GET \(path)"))
            let before = manifests()
            #expect(try await agent.pull(image.manifest, image.reference) == .mounted)
            #expect(before > 0 && manifests() == before, "one pull counts twice")
        }
    }

    @Test("readers of an image that chunksnap had mounted are served, and it is removed when containerd has it no more")
    func followsTheGate() async throws {
        let fixture = try AgentFixture()
        let image = try await image(fixture, "here")
        try await fixture.run { (agent) throws in
            _ = try await agent.service.mount(MountRequest(reference: image.reference))
            #expect(try await agent.service.umount(UmountRequest(manifestDigest: image.manifest)).released)
        }
        // This chunkd finds it unmounted.
        try await fixture.run { (agent) throws in
            #expect(try await agent.service.images().images.map(\.mounted) == [false])
            fixture.gate.setMountedForContainers(image.manifest, true)
            let read = await off { fixture.gate.read(image.blob, 0..<1000) }
            #expect(read == .bytes(Array(raw[..<1000])))
            #expect(try await agent.service.collectGarbage(GarbageRequest(dryRun: false)).removed.isEmpty)
            fixture.gate.setMountedForContainers(image.manifest, false)
            var left = 1
            for _ in 0..<500 where left > 0 {
                left = try await agent.service.images().images.count
                try await Task.sleep(for: .milliseconds(20))  // asked again until it is gone
            }
            #expect(left == 0, "it is still on disk")
        }
    }

    @Test("an image that containers use stays mounted and on disk, and unmounting is no error")
    func inUse() async throws {
        let fixture = try AgentFixture()
        let image = try await image(fixture, "busy")
        try await fixture.run { (agent) throws in
            _ = try await agent.service.mount(MountRequest(reference: image.reference))
            fixture.gate.setInUse(image.manifest, true)
            #expect(try await !agent.service.umount(UmountRequest(manifestDigest: image.manifest)).released)
            #expect(try await agent.service.collectGarbage(GarbageRequest(dryRun: false)).removed.isEmpty)
            #expect(try await agent.service.images().images.map(\.mounted) == [true])
        }
    }
}
