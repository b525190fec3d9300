import Catalogue
import ChunkCore
import FetchScheduling
import Glibc
import LinuxSystem
import OCISpec
import Settings
import Telemetry
import TestSupport
import Testing

@testable import Agent
@testable import AgentTelemetry
@testable import ControlAPI
@testable import ImageState
@testable import Images
@testable import Mirror
@testable import AgentTestSupport
@testable import PullTestSupport

/// Images whose sources are gone: real registries, a gate in memory.
@Suite(.timeLimit(.minutes(3))) struct LostSourceTests {
    private let fixture: AgentFixture
    private let raw: [UInt8]
    private let image: TestImage

    init() async throws {
        fixture = try AgentFixture()
        var random: SeededGenerator = SeededGenerator(seed: 5)
        raw = random.bytes(1 << 20)
        image = try await TestImage.push(raw, to: "\(fixture.host)/test/app:1", compressed: true, host: fixture.host)
    }

    private func read(_ chunk: Int) async -> FakeGate.Read {
        await off { [fixture, image] in fixture.gate.read(image.blob, image.range(chunk..<chunk + 1)) }
    }

    private func deleteRepository() throws {
        try Command.run("rm", "-r", fixture.registry.dataDirectory + "/docker/registry/v2/repositories/test/app")
    }

    private func check(_ agent: AgentRuntime) async throws -> DoctorCheck {
        try #require(try await agent.service.doctor().checks.first { $0.name == "images" })
    }

    @Test func anImageThatCannotBeCompletedIsNamedUntilItsSourceIsBack() async throws {
        try await fixture.run { agent in
            _ = try await agent.service.mount(MountRequest(reference: image.reference))
            #expect(try await check(agent).status == .ok)
            try deleteRepository()
            #expect(await read(1) == .failed(errno: UInt32(EIO)))
            let failed: DoctorCheck = try await check(agent)
            #expect(failed.status == .fail && failed.found.contains(image.reference))
            for _ in 0..<2 { await agent.images.stranded.report() }
            let events: [NodeEvent] = agent.metrics.events.events(after: 0).events.filter { $0.kind == .imageStranded }
            #expect(events.map(\.subject) == [image.reference] && events.first?.count == 1)
            #expect(agent.metrics.strandedImages.value == 1)

            _ = try await TestImage.push(raw, to: image.reference, compressed: true, host: fixture.host)
            #expect(await read(2) == .bytes(image.bytes(image.range(2..<3))))
            // The gate releases the reader before the agent learns that the chunk was accepted.
            #expect(try await Wait.eventually(.seconds(20)) { try await check(agent).status == .ok })
            await agent.images.stranded.report()
            #expect(agent.metrics.strandedImages.value == 0)
        }
    }

    @Test func theReasonNamesTheKindOfSource() {
        func reason(_ loss: Loss, _ origin: OriginKind) -> String {
            StrandedImages.describe(loss, of: image.blob, from: origin)
        }
        #expect(reason(.refused, .registry).hasPrefix("its registry no longer has blob"))
        #expect(reason(.refused, .bucket).hasPrefix("its bucket no longer has one of its files"))
        #expect(reason(.damaged, .hub).hasPrefix("the Hub sends corrupt data"))
    }

    @Test func aRepositoryThatOnlyTheMirrorHasSeenIsASourceAfterARestartToo() async throws {
        let base: TestImage = try await TestImage.push(
            raw, to: "\(fixture.host)/test/base:1", compressed: true, host: fixture.host)
        let settings: AgentSettings = fixture.settings {
            ($0.mirror.enabled, $0.mirror.listen.port, $0.mirror.registries) = (true, 0, [fixture.host])
        }
        try await fixture.run(settings) { agent in
            _ = try await agent.service.mount(MountRequest(reference: image.reference))
            let port = try #require(agent.mirror?.port)
            try Command.run(
                "curl", "-sf", "--noproxy", "*", "-o", "/dev/null",
                "http://127.0.0.1:\(port)/v2/test/base/manifests/\(base.manifest)?ns=\(fixture.host)")
            try deleteRepository()
            #expect(await read(1) == .bytes(image.bytes(image.range(1..<2))))
            let origins: [CatalogueOrigin]? = try await agent.images.dependencies.catalogue.image(image.manifest)?
                .origins
            #expect(origins?.map(\.repository) == ["\(fixture.host)/test/app"], "they decide how the image is shared")
        }
        try await fixture.run { _ in #expect(await read(2) == .bytes(image.bytes(image.range(2..<3)))) }
    }

    @Test func theImageOfAContainerIsCompletedWithoutTheDelayOfOtherMounts() async throws {
        let settings: AgentSettings = fixture.settings { $0.hydrate.delay = .seconds(3600) }
        try await fixture.run(settings) { agent in
            #expect(try await agent.pull(image.manifest, image.reference) == .mounted)
            let chunks: UInt64 = try #require(try await agent.service.images().images.first?.blobs.first?.chunks)
            let (gate, blob): (FakeGate, Digest) = (fixture.gate, image.blob)
            let isComplete: Bool = await off { gate.waitResident(blob, Int(chunks)) }
            #expect(isComplete)
        }
    }
}

@Suite struct OutageLimitTests {
    @Test func aKernelThatPanicsAtHungTasksShortensTheWait() throws {
        let scratch: ScratchDirectory = try ScratchDirectory("sysctl")
        func limit(panic: Int, timeout: Int) throws -> Duration? {
            for (name, value) in [("hung_task_panic", panic), ("hung_task_timeout_secs", timeout)] {
                try File(path: scratch.appending(name), flags: O_CREAT | O_WRONLY | O_TRUNC, mode: 0o644)
                    .writeAll(Array("\(value)\n".utf8), at: 0)
            }
            return OutageLimit.outage(.defaults, hungTaskPanic: OutageLimit.hungTaskPanic(directory: scratch.path))?
                .deadline
        }
        #expect(try limit(panic: 0, timeout: 120) == .seconds(600))
        #expect(try limit(panic: 1, timeout: 0) == .seconds(600))
        #expect(try limit(panic: 1, timeout: 120) == .seconds(90))
        #expect(try limit(panic: 1, timeout: 30) == nil)
    }
}
