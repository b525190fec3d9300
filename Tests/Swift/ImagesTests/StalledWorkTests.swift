import AgentTelemetry
import ChunkCore
import Concurrency
import ControlAPI
import Fetching
import HTTPTransfer
import OCISpec
import Settings
import Telemetry
import TestSupport
import Testing

@testable import Agent
@testable import AgentTestSupport
@testable import Cluster
@testable import Eviction
@testable import ImageState
@testable import Images
@testable import PullTestSupport
@testable import RegistryClient

/// The pools and locks that tenants share, each with stalled work and a small request.
@Suite(.timeLimit(.minutes(2))) struct StalledWorkTests {
    private func push(_ number: UInt8, to fixture: AgentFixture) async throws -> TestImage {
        try await TestImage.push(
            [number, 2, 3], to: "\(fixture.host)/test/image-\(number):1", compressed: true, host: fixture.host)
    }

    private func mountAndRead(_ image: TestImage, _ agent: AgentRuntime, _ fixture: AgentFixture) async throws {
        _ = try await agent.service.mount(MountRequest(reference: image.reference))
        let (gate, blob) = (fixture.gate, image.blob)
        #expect(await off { gate.read(blob, 0..<3) } == .bytes(image.bytes(0..<3)))
    }

    @Test func anImageIsMountedAndEvictedWhileAnOperationOnAnotherStalls() async throws {
        let fixture = try AgentFixture()
        let (slow, small) = (try await push(1, to: fixture), try await push(2, to: fixture))
        try await fixture.run(fixture.onlyWhatIsRead) { agent in
            try await mountAndRead(slow, agent, fixture)
            _ = try await agent.service.umount(UmountRequest(manifestDigest: slow.manifest))
            let (released, release) = AsyncStream.makeStream(of: Void.self)
            defer { release.finish() }
            let images = agent.images
            let stalled = Task {
                await images.locks.exclusively(slow.manifest) { @Sendable in for await _ in released {} }
            }
            try #require(await Wait.eventually(.seconds(20)) { await images.locks.isBusy(slow.manifest) })
            try await mountAndRead(small, agent, fixture)
            _ = try await agent.service.umount(UmountRequest(manifestDigest: small.manifest))
            try #require(await images.locks.waitUntilIdle([small.manifest], until: .now + .seconds(20)))
            let removed: [GarbageItem] = try await images.evictor.collect(.bytes(1 << 30), dryRun: false)
            #expect(removed.map(\.manifestDigest) == [small.manifest])
            release.finish()
            await stalled.value
        }
    }

    @Test(arguments: [false, true])
    func aNativeImageIsPulledWhileAnotherRepositoryStallsItsParts(hasIndexes: Bool) async throws {
        let (fixture, silent) = (try AgentFixture(), try RegistryFixture.start())
        let image: TestImage = try await push(1, to: fixture)
        let copy = try await TestImage.push(image.raw, to: "\(silent.host)/copy:1", compressed: true, host: silent.host)
        try #require(copy.manifest == image.manifest)
        try await fixture.run(fixture.onlyWhatIsRead, others: [silent.host]) { agent in
            let images = agent.images
            let slow: ResolvedManifest = try await images.resolver.resolve(copy.reference, for: nil).manifest
            if hasIndexes { _ = try await images.opener.challenge(slow) }
            silent.pause()
            defer { silent.resume() }
            async let first = images.opener.open(slow, name: copy.reference, mount: true)
            async let second = images.opener.open(slow, name: copy.reference, mount: true)
            let hasBegun: @Sendable @ImageActor () -> Bool = {
                images.locks.isBusy(image.manifest) || images.locks.held[image.manifest] != nil
            }
            try #require(await Wait.eventually(.seconds(20)) { await hasBegun() })
            let request = ContainerPullRequest(manifestDigest: image.manifest, reference: image.reference)
            let pull = Task { try await agent.service.pullForContainers(request) { _ in }.outcome }
            try #require(await Wait.eventually(.seconds(20)) { await images.table.isMounted(image.manifest) })
            #expect(try await pull.value == .mounted)
            silent.resume()
            _ = try await (first, second)
            #expect(agent.metrics.imageParts["registry"].value / 4096 == 2, "one bootstrap from each repository")
        }
    }

    /// - Parameter isKeyed: the stalled repository needs no question to its registry, and joins the peers first.
    @Test(arguments: [false, true]) func aStalledRepositoryDoesNotDecideHowAnImageIsShared(isKeyed: Bool) async throws {
        let (nodes, silent) = (try await SeededCluster(imageSeed: 1), try SilentServer())
        let (image, copy) = (nodes.image, try Reference("\(silent.host)/copy:1"))
        func configure(_ settings: inout AgentSettings) throws {
            if isKeyed { settings.cluster.keyedImages = [try #require(RepositoryPattern(copy.name))] }
        }
        try await nodes.run(node: 0, without: AgentFixture.Download.allCases, configure) { node in
            let images = node.agent.images
            // With containerd's hosts, registries are asked whether an image is public.
            var configuration: RegistryConfiguration = node.agent.registry.configuration
            configuration.routes = HostRoutes(path: node.fixture.directory.path + "/hosts")
            configuration.hosts[silent.host] = HostConfiguration(usesPlainHTTP: true)
            node.agent.registry.reconfigure(configuration)
            let bytes: [UInt8] = try await images.resolver.resolve(image.reference, for: nil).manifest.bytes
            let slow = try ResolvedManifest(
                digest: image.manifest, bytes: bytes, origins: [ImageOrigin(reference: copy, provenAt: 0)])
            let stalled = Task { try await images.opener.open(slow, name: nil, mount: true) }
            try #require(await Wait.eventually(.seconds(20)) { silent.isAsked })
            #expect(await images.locks.waitUntilIdle([image.manifest], until: .now + .seconds(5)))
            try await mountAndRead(image, node.agent, node.fixture)
            #expect(node.cluster.images.isPublic(image.manifest))
            stalled.cancel()
            _ = await stalled.result
            #expect(node.cluster.images.isPublic(image.manifest))
        }
    }

    @Test func anImageIsMountedWhileItsPreheatingWaitsForStalledOnes() async throws {
        let fixture = try AgentFixture()
        let small: TestImage = try await push(1, to: fixture)
        let silent: RegistryFixture = try RegistryFixture.start()
        silent.pause()
        defer { silent.resume() }
        let entries: [PreheatEntry] = try ["\(silent.host)/a:1", "\(silent.host)/b:1", small.reference].map {
            PreheatEntry(image: try Reference($0))
        }
        try await fixture.run(fixture.settings { $0.preheat.images = entries }, others: [silent.host]) { agent in
            let states: @Sendable () -> [PreheatStatus.State] = { agent.images.preheat.report.images.map(\.state) }
            try #require(await Wait.eventually(.seconds(20)) { states().count == 3 })
            try await mountAndRead(small, agent, fixture)
            #expect(states() == [.pending, .pending, .pending])
            silent.resume()
            #expect(await Wait.eventually(.seconds(20)) { states().last == .ready })
        }
    }

    @Test func anImageIsReadWhileStalledRecordingsHaveAllPlaces() async throws {
        let fixture = try AgentFixture()
        try await fixture.run(fixture.onlyWhatIsRead) { agent in
            var recordings: [Task<TraceReply, any Error>] = []
            for number: UInt8 in 1...4 {
                let request = TraceRequest(reference: try await push(number, to: fixture).reference)
                let (begun, begin) = AsyncStream.makeStream(of: Void.self)
                recordings.append(
                    Task {
                        defer { begin.finish() }
                        return try await agent.service.recordTrace(request) { _ in begin.yield() }
                    })
                for await _ in begun { break }
            }
            let small: TestImage = try await push(5, to: fixture)
            let refusal = await #expect(throws: ControlError.self) {
                try await agent.service.recordTrace(TraceRequest(reference: small.reference)) { _ in }
            }
            #expect(refusal?.code == .busy)
            try await mountAndRead(small, agent, fixture)
            for recording in recordings {
                recording.cancel()
                _ = await recording.result
            }
        }
    }

    @Test func aFileIsPassedThroughWhileAStalledClientHasAllChunks() async throws {
        let directory = try TemporaryDirectory()
        let hub: PythonServer = try PythonServer.start(module: "hub")
        defer { hub.stop() }
        let texts: [String] = ["a", "b", "c"].map { String(repeating: $0, count: FileContent.chunkSize) }
        try directory.write("main/model.safetensors", texts.joined())
        let commit: String = #"{"repository":"o/m","directory":"\#(directory.path)/main","ref":"main"}"#
        _ = try await TransferClient().perform(
            TransferRequest(.post, url: "http://\(hub.host)/_control/commit", body: .bytes(Array(commit.utf8))),
            sink: TransferSink(head: { _ in .collect(limit: 4096, truncating: false) }, body: { _ in .stop }))
        var configuration = RegistryConfiguration()
        configuration.hub.endpoint = "http://" + hub.host
        let client = RegistryClient(configuration: configuration)
        let relay = HubRelay(client, for: try Reference("hf://o/m"), token: nil)
        guard case .granted(let grant) = try await relay.authorize("model.safetensors", link: nil, isHead: true) else {
            throw FixtureError("the stand-in has refused the file")
        }
        let memory = SharedAllowance(6)
        let stalled = PassedFile(0..<grant.file.size, of: grant, relay, memory: memory)
        try #require(memory.resize(0, to: 1) == 0)
        let small = PassedFile(0..<grant.file.size, of: grant, relay, memory: memory)
        for (number, text) in texts.enumerated() {
            let isRight: Bool = try await small.chunk(number) == Array(text.utf8)
            #expect(isRight)
        }
        withExtendedLifetime(stalled) {}
        await client.shutDown()
    }
}
