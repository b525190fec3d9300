import ChunkCore
import Concurrency
import ControlAPI
import HTTPTransfer
import OCISpec
import Settings
import TestSupport
import Testing

@testable import Agent
@testable import AgentTestSupport
@testable import Eviction
@testable import ImageState
@testable import Images
@testable import PullTestSupport
@testable import RegistryClient

/// The pools of docs/internals/fairness.md that need no rule, each with stalled work and a small request.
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
