import ChunkCore
import ControlAPI
import FetchScheduling
import Integrity
import LinuxSystem
import OCISpec
import Settings
import Synchronization
import TestSupport
import Testing

@testable import Agent
@testable import Downloads
@testable import Eviction
@testable import Images
@testable import AgentTestSupport

@Suite("Preheating", .timeLimit(.minutes(2)))
struct PreheatTests {
    private let fixture: AgentFixture

    init() throws { fixture = try AgentFixture() }

    private func push(_ name: String, seed: UInt64, mebibytes: Int = 1) async throws -> TestImage {
        var random = SeededGenerator(seed: seed)
        return try await TestImage.push(
            random.bytes(mebibytes << 20), to: "\(fixture.host)/test/\(name):1", compressed: false, host: fixture.host
        )
    }

    private func listing(_ references: String...) throws -> AgentSettings {
        let entries = try references.map { PreheatEntry(image: try Reference($0)) }
        return fixture.settings { $0.preheat.images = entries }
    }

    @discardableResult
    private func replace(_ name: String, _ text: String) throws -> String {
        let path = fixture.directory.path + "/" + name
        try Directory.replaceFile(path, Array(text.utf8))
        return path
    }

    private func wait(
        _ agent: AgentRuntime, for states: [PreheatStatus.State], location: SourceLocation = #_sourceLocation,
        and condition: @escaping @Sendable (PreheatReport) -> Bool = { _ in true }
    ) async throws {
        let isReached = await Wait.eventually(.seconds(40)) {
            let report = agent.images.preheat.report
            return report.images.map(\.state) == states && condition(report)
        }
        try #require(isReached, "\(agent.images.preheat.report)", sourceLocation: location)
    }

    private func collect(_ agent: AgentRuntime) async throws -> [Digest] {
        try await agent.service.collectGarbage(GarbageRequest(dryRun: false)).removed.map(\.manifestDigest)
    }

    @Test("holds outlast restarts, outages and damaged files, and end with their entries, independently of pins")
    func holds() async throws {
        let (one, two) = (try await push("one", seed: 1), try await push("two", seed: 2))
        let both = try listing(one.reference, "\(fixture.host)/test/two@\(two.manifest)")
        try await fixture.run(both) { agent in
            try await wait(agent, for: [.ready, .ready])
            #expect(fixture.gate.resident(one.blob) == one.chunkCount)
            _ = try await agent.service.pin(PinRequest(reference: one.reference, pinned: false))
            #expect(try await collect(agent).isEmpty)
            _ = try await agent.service.pin(PinRequest(reference: "\(two.manifest)", pinned: true))
            let refusal = await #expect(throws: ControlError.self) {
                try await agent.service.removeImage(RemoveImageRequest(reference: one.reference))
            }
            #expect(refusal?.message.contains("is preheated") == true)
        }
        fixture.registry.stop()
        try await fixture.run(both) { agent in
            #expect(try await collect(agent).isEmpty)
            try await wait(agent, for: [.ready, .ready]) { $0.images[0].error != nil && $0.images[1].error == nil }
        }
        try await fixture.run(fixture.settings { $0.preheat.file = "/nonexistent" }) { agent in
            try await wait(agent, for: []) { $0.error != nil }
            #expect(try await collect(agent).isEmpty)
        }
        try replace("state/agent/preheat.json", "{")
        try await fixture.run(both) { agent in
            #expect(try await collect(agent).isEmpty)
            try await wait(agent, for: [.ready, .ready])
        }
        let removed = try await fixture.run { try await collect($0) }
        #expect(removed == [one.manifest])
    }

    @Test("the list and the labels follow their files, and an invalid list changes nothing")
    func files() async throws {
        let image = try await push("selected", seed: 1)
        var settings = fixture.settings { $0.preheat.zoneLabel = "zone" }
        settings.preheat.labelsFile = fixture.directory.path + "/labels"
        settings.preheat.file = try replace(
            "list",
            "- {image: '\(image.reference)', nodeSelector: {pool: gpu}}\n- {image: '\(image.reference)', zones: [b]}")
        try await fixture.run(settings) { agent in
            try await wait(agent, for: [.pending]) { $0.images[0].error?.contains("labels") == true }
            try replace("labels", "pool=gpu\nzone=a\n")
            try await wait(agent, for: [.ready])
            try replace("list", "- nginx")
            try replace("labels", "zone=b\n")
            try await wait(agent, for: [.ready]) { $0.error?.contains("names no registry") == true }
            #expect(try await collect(agent).isEmpty)
            try replace("labels", "zone=a\n")
            try await wait(agent, for: [.notSelected])
            #expect(try await collect(agent) == [image.manifest])
        }
    }

    @Test("nothing is downloaded into the space that must stay free")
    func fullDisk() async throws {
        let image = try await push("large", seed: 1)
        var settings = try listing(image.reference)
        settings.quota.minFreePercent = 100
        try await fixture.run(settings) { agent in
            try await wait(agent, for: [.failed]) { $0.images[0].error?.contains("quota.minFree") == true }
            #expect(fixture.gate.resident(image.blob) == 0)
        }
    }

    @Test("a missing image is retried, and a moved tag releases the old image only when the new one is complete")
    func movingTag() async throws {
        var settings = try listing("\(fixture.host)/test/moving:1")
        settings.preheat.refresh = .milliseconds(100)
        settings.quota.highWaterBytes = 3 << 20
        try await fixture.run(settings) { agent in
            try await wait(agent, for: [.failed]) { $0.images[0].retryUnixSeconds != nil }
            let first = try await push("moving", seed: 1)
            try await wait(agent, for: [.ready])
            let large = try await push("moving", seed: 2, mebibytes: 4)
            try await wait(agent, for: [.failed]) { $0.images[0].error?.contains("quota.highWater") == true }
            #expect(fixture.gate.resident(large.blob) == 0)
            #expect(try await collect(agent).isEmpty)
            let last = try await push("moving", seed: 3).manifest
            try await wait(agent, for: [.ready]) { $0.images[0].manifestDigest == last }
            #expect(Set(try await collect(agent)) == [first.manifest, large.manifest])
        }
    }
}

@Suite("The schedule of preheating", .timeLimit(.minutes(1)))
struct PreheatScheduleTests {
    @Test func failuresBackOffUntilExpedited() {
        var job = PreheatJob("r.example/a:1")
        for pause in [2, 4, 8, 16, 32, 64, 128, 256, 300, 300] {
            job.fail("down", now: .zero, unixSeconds: 0, jitter: 0)
            #expect(!job.isDue(now: .seconds(pause - 1), refresh: .zero))
            #expect(job.isDue(now: .seconds(pause), refresh: .zero))
        }
        job.expedite()
        #expect(job.isDue(now: .zero, refresh: .zero))
    }

    @Test func aBackgroundLayerWaitsForReadersUnlessAPullNeedsIt() async throws {
        let layer = SHA256.hash([UInt8]())
        let polls = Monitor(0)
        let engine = DownloadEngine(maxDelay: .seconds(3600)) {
            polls.withLock { count in
                count += 1
                return count != 3
            }
        }
        let admit: @Sendable () async throws -> Void = {
            _ = try await engine.admitPiece(of: layer, at: .preheat)
        }
        try await admit()
        #expect(polls.withLock { $0 } == 3)
        try await engine.pulling([layer], at: .demand, admit)
        _ = try await engine.admitPiece(of: layer, at: .demand)
        #expect(polls.withLock { $0 } == 3)
    }
}
