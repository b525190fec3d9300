import AgentTelemetry
import ChunkCore
import Integrity
import OCISpec
import RegistryClient
import Telemetry
import TestSupport
import Testing

@testable import Agent
@testable import ControlAPI
@testable import ImageState
@testable import Images
@testable import Prefetching
@testable import AgentTestSupport

@Suite("Pulls that chunkd cannot serve", .timeLimit(.minutes(2)))
struct PullFallbackTests {
    enum Fault: CaseIterable { case tooManyLayers, foreignLayer, unknownLayer, unusableConfig, refusedByGate }

    /// Pushes an OCI image whose layers are never read, and returns a request for it.
    private func push(_ fault: Fault, to host: String) async throws -> ContainerPullRequest {
        let client: RegistryClient = RegistryClient(
            configuration: RegistryConfiguration(hosts: [host: HostConfiguration(usesPlainHTTP: true)]))
        let target: Reference = try Reference("\(host)/test/odd:1")
        func put(_ text: String, _ type: String) async throws -> Descriptor {
            let bytes: [UInt8] = Array(text.utf8)
            _ = try await client.push(.bytes(bytes), digest: SHA256.hash(bytes), to: target)
            return Descriptor(mediaType: type, digest: SHA256.hash(bytes), size: UInt64(bytes.count))
        }
        let types: [Fault: String] = [
            .foreignLayer: "application/vnd.docker.image.rootfs.foreign.diff.tar.gzip",
            .unknownLayer: "application/vnd.oci.image.layer.v1.tar+gzip+encrypted",
        ]
        let layer: Descriptor = try await put("layer", types[fault] ?? MediaTypes.ociLayerGzip)
        let layers: [Descriptor] = Array(repeating: layer, count: fault == .tooManyLayers ? 128 : 1)
        let ids: String = layers.map { "\"\($0.digest)\"" }.joined(separator: ",")
        let config: Descriptor = try await put(
            fault == .unusableConfig ? "{}" : "{\"rootfs\":{\"diff_ids\":[\(ids)]}}", MediaTypes.ociConfig)
        let digest: Digest = try await client.pushManifest(
            try OCIJSON.encode(Manifest(config: config, layers: layers)), mediaType: MediaTypes.ociManifest, to: target)
        await client.shutDown()
        return ContainerPullRequest(manifestDigest: digest, reference: "\(target)")
    }

    @Test("the outcome of a pull is a value, whatever has failed")
    func outcomes() async throws {
        let fixture = try AgentFixture()
        let native = try await TestImage.push(
            [1, 2, 3], to: "\(fixture.host)/test/native:1", compressed: true, host: fixture.host)
        let odd = try await push(.unknownLayer, to: fixture.host)
        fixture.gate.setIndexerAuthorities(1)
        try await fixture.run { agent in
            let first = try await agent.pull(native.manifest, native.reference)
            #expect(first == .mounted)
            #expect(try await agent.pull(odd.manifestDigest, odd.reference) == .leftToContainerd)
            #expect(try await agent.pull(SHA256.hash([1]), native.reference) == .undecided)
            fixture.registry.stop()
            #expect(try await agent.pull(SHA256.hash([2]), native.reference) == .undecided)
            for (result, count) in [ContainerImageResult.mounted: 1, .oci: 1, .undecided: 2] {
                #expect(agent.metrics.containerImages[result.rawValue].value == count, "\(result)")
            }
        }
    }

    @Test("after a cancelled request, a native image is stored for a retry, and not left mounted")
    func cancelledRequest() async throws {
        let fixture = try AgentFixture()
        let native = try await TestImage.push(
            [1, 2, 3], to: "\(fixture.host)/test/native:1", compressed: true, host: fixture.host)
        try await fixture.run { agent in
            let images = agent.images
            let request = ContainerPullRequest(manifestDigest: native.manifest, reference: native.reference)
            // The lock delays the download until the request has been cancelled.
            await images.locks.exclusively(native.manifest) { @Sendable in
                let pull = Task { try await agent.service.pullForContainers(request) { _ in } }
                #expect(
                    await Wait.eventually(.seconds(20)) { await !images.opener.hydrator.requestedForContainers.isEmpty }
                )
                pull.cancel()
                _ = await pull.result
            }
            #expect(
                await Wait.eventually(.seconds(20)) {
                    await images.table.status(of: native.manifest) == .served(.cached)
                })
            #expect(await images.opener.hydrator.jobs.isEmpty)
        }
    }

    @Test("an ordinary image that chunkd cannot use is left to containerd", arguments: Fault.allCases)
    func oci(_ fault: Fault) async throws {
        let fixture: AgentFixture = try AgentFixture()
        let request: ContainerPullRequest = try await push(fault, to: fixture.host)
        fixture.gate.setIndexerAuthorities(1)
        try await fixture.run { agent in
            #expect(try await agent.pull(request.manifestDigest, request.reference) == .leftToContainerd)
            let explained = agent.images.dependencies.reports.leftToContainerd("\(request.manifestDigest)")
            #expect(explained?.last?.whyNotLazy?.contains("chunkd cannot pull it") == true)
            fixture.registry.stop()
            let again = try await agent.pull(request.manifestDigest, request.reference)
            #expect(again == .leftToContainerd, "it is known to be ordinary")
        }
    }

    private func pull(_ reference: String, on agent: AgentRuntime) async throws -> PullOutcome {
        try await agent.pull(SHA256.hash(Array(reference.utf8)), reference, firstLayer: SHA256.hash([1]))
    }

    @Test("without a manifest, the first layer shows that containerd can pull an image")
    func withoutManifest() async throws {
        let fixture: AgentFixture = try AgentFixture()
        let registry: PythonServer = try PythonServer.start(module: "failing_registry")
        fixture.gate.setIndexerAuthorities(1)
        try await fixture.run(others: [registry.host]) { (agent) throws in
            for status in [503, 429, 0] {
                let outcome = try await pull("\(registry.host)/\(status)/app:1", on: agent)
                #expect(outcome == .leftToContainerd, "\(status)")
            }
        }
    }

    @Test("Docker Hub is asked for a manifest once the node trusts an indexer, and not after a 429")
    func dockerHub() async throws {
        let fixture: AgentFixture = try AgentFixture()
        let registry: PythonServer = try PythonServer.start(module: "failing_registry")
        try await fixture.run(dockerHub: registry.host) { (agent) throws in
            func asksForManifest(_ name: String) async throws -> Bool {
                #expect(try await pull("docker.io/429/\(name):1", on: agent) == .leftToContainerd)
                return registry.log.contains("/429/\(name)/manifests/")
            }
            #expect(try await !asksForManifest("untrusting"))
            fixture.gate.setIndexerAuthorities(1)
            #expect(try await asksForManifest("trusting"))
            #expect(try await !asksForManifest("limited"))
        }
    }

    @Test("refused credentials and an unknown authority are named in one event, with their cure")
    func causes() async throws {
        let fixture: AgentFixture = try AgentFixture()
        let closed: RegistryFixture = try RegistryFixture.start(auth: .password)
        let unknown: RegistryFixture = try RegistryFixture.start(tls: true)
        try await fixture.run(others: [closed.host]) { (agent) throws in
            for (host, cure) in [(closed.host, "imagePullSecrets"), (unknown.host, "caFile")] {
                let reference: String = "\(host)/test/app:1"
                #expect(try await pull(reference, on: agent) == .undecided)
                let events: [NodeEvent] = agent.metrics.events.events(after: 0).events.filter {
                    $0.subject == reference
                }
                #expect(events.map(\.kind) == [.mountFailed] && events[0].detail.contains(cure), "\(events)")
            }
        }
    }
}
