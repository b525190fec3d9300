import ChunkCore
import ControlAPI
import ImageState
import Images
import LinuxSystem
import RegistryClient
import Settings
import Telemetry
import TestSupport
import Testing

@testable import Agent
@testable import AgentTelemetry
@testable import OCISpec
@testable import AgentTestSupport
@testable import PullTestSupport

/// Access traces in the agent: a real registry on one side, a gate in memory on the other.
@Suite(.serialized, .timeLimit(.minutes(3))) struct TraceTests {
    private func image(_ fixture: AgentFixture, _ name: String) async throws -> TestImage {
        var random = SeededGenerator(seed: 5)
        return try await TestImage.push(
            random.compressibleBytes(8 << 20), to: "\(fixture.host)/test/\(name):1", compressed: true,
            host: fixture.host)
    }

    private func expect(_ fixture: AgentFixture, _ image: TestImage, _ chunks: Range<Int>) async {
        let (gate, blob, range) = (fixture.gate, image.blob, image.range(chunks))
        let found = await off { gate.read(blob, range) }
        #expect(found == .bytes(image.bytes(range)))
    }

    private func waitResident(_ fixture: AgentFixture, _ image: TestImage, _ count: Int) async -> Bool {
        let (gate, blob) = (fixture.gate, image.blob)
        return await off { gate.waitResident(blob, count) }
    }

    /// Records while `body` runs; begins it once the recording has begun.
    private func record(
        _ agent: AgentRuntime, _ image: TestImage, _ body: () async throws -> Void
    ) async throws -> TraceReply {
        let (begun, begin) = AsyncStream.makeStream(of: Void.self)
        let request = TraceRequest(reference: image.reference)
        let recording = Task {
            defer { begin.finish() }
            return try await agent.service.recordTrace(request) { _ in begin.yield() }
        }
        for await _ in begun { break }
        try await body()
        _ = try await agent.service.endTrace(request)
        return try await recording.value
    }

    /// Pushes a trace of these chunks, and more runs than one.
    private func attach(
        _ fixture: AgentFixture, _ image: TestImage, _ runs: [Range<Int>], of digest: Digest? = nil
    ) async throws {
        let client = RegistryClient(
            configuration: RegistryConfiguration(hosts: [fixture.host: HostConfiguration(usesPlainHTTP: true)]))
        let reference = try Reference(image.reference)
        let trace = try AccessTrace(
            image: digest ?? image.manifest, blobs: [.init(digest: image.blob, chunks: image.chunkCount)],
            runs: runs.map { .init(blob: 0, chunks: $0) }, bytes: 1)
        let subject = try await client.resolve(reference)
        _ = try await client.attach(
            trace.encoded(), artifactType: AccessTrace.mediaType, annotations: [:], to: subject, in: reference)
        await client.shutDown()
    }

    private func outcome(_ agent: AgentRuntime, _ outcome: TraceMetrics.Outcome) -> UInt64 {
        agent.metrics.traces.replays[outcome.rawValue].value
    }

    // MARK: - Recording

    @Test func whatIsReadFirstIsRecordedInOrderAndNothingElseIsFetchedMeanwhile() async throws {
        let fixture = try AgentFixture()
        let image = try await image(fixture, "record")
        try await fixture.run(fixture.settings { $0.hydrate.delay = .zero }) { agent in
            // Before it is mounted, as for a pod that starts later.
            let reply = try await record(agent, image) {
                _ = try await agent.service.mount(MountRequest(reference: image.reference))
                await expect(fixture, image, 20..<22)
                for chunk in 5..<11 { await expect(fixture, image, chunk..<chunk + 1) }
                await expect(fixture, image, 21..<22)
                await expect(fixture, image, 3..<4)
                #expect(fixture.gate.resident(image.blob) == 9, "read ahead or hydrated while recording")
            }
            #expect(reply.manifestDigest == image.manifest && reply.residentBefore == 0 && !reply.isFull)
            #expect(reply.chunks == 9 && reply.imageChunks == 32 && reply.bytes == 9 * 256 << 10)
            let trace = try AccessTrace(decoding: Array(reply.trace.utf8))
            #expect(trace.runs.map(\.chunks) == [20..<22, 5..<11, 3..<4])
            try trace.check(image: image.manifest, blobs: [.init(digest: image.blob, chunks: 32)])
            #expect(await waitResident(fixture, image, 32), "hydration does not go on after the recording")
        }
    }

    @Test func whatWasHereBeforeIsSaidAndSeenWhenItIsFirstReadNow() async throws {
        let fixture = try AgentFixture()
        let image = try await image(fixture, "before")
        try await fixture.run(fixture.onlyWhatIsRead) { agent in
            _ = try await agent.service.mount(MountRequest(reference: image.reference))
            await expect(fixture, image, 0..<4)
            let reply = try await record(agent, image) {
                await expect(fixture, image, 8..<9)
                // This gate reports every read of what is here, chunkgate the first.
                await expect(fixture, image, 2..<3)
                // Touches come without a reader who waits: this miss comes after them.
                await expect(fixture, image, 9..<10)
            }
            #expect(reply.residentBefore == 4)
            #expect(try AccessTrace(decoding: Array(reply.trace.utf8)).runs.map(\.chunks) == [8..<9, 2..<3, 9..<10])
        }
    }

    @Test func aCompleteImageAnEmptyRecordingAndASecondOneAreRefused() async throws {
        let fixture = try AgentFixture()
        let image = try await image(fixture, "refused")
        try await fixture.run { agent in
            _ = try await agent.service.mount(MountRequest(reference: image.reference))
            let empty = await #expect(throws: ControlError.self) { try await record(agent, image) {} }
            #expect(empty?.code == .conflict && empty?.message.contains("no part of") == true)
            _ = try await record(agent, image) {
                await expect(fixture, image, 0..<1)
                let second = await #expect(throws: ControlError.self) { try await record(agent, image) {} }
                #expect(second?.message.contains("is already being recorded") == true, "\(second?.message ?? "")")
                // The refused one's client ended the recording by its reference: it returns what it has.
            }
            await expect(fixture, image, 0..<32)
            let complete = await #expect(throws: ControlError.self) { try await record(agent, image) {} }
            #expect(complete?.code == .conflict && complete?.hint.contains("chunkctl gc") == true)
            agent.images.dependencies.reports.note(
                ExplainedPull(layer: image.blob, method: "download", whyNotLazy: "no_index"), of: image.manifest)
            let unindexed = await #expect(throws: ControlError.self) { try await record(agent, image) {} }
            #expect(unindexed?.code == .conflict && unindexed?.message.contains("no usable lazy index") == true)
            #expect(unindexed?.hint.contains("chunkctl image index") == true)
            #expect(try await !agent.service.endTrace(TraceRequest(reference: image.reference)).ended)
        }
    }

    @Test func aClientThatGoesAwayEndsItsRecording() async throws {
        let fixture = try AgentFixture()
        let image = try await image(fixture, "gone")
        try await fixture.run { agent in
            let (begun, begin) = AsyncStream.makeStream(of: Void.self)
            let recording = Task {
                try await agent.service.recordTrace(TraceRequest(reference: image.reference)) { _ in begin.yield() }
            }
            for await _ in begun { break }
            recording.cancel()
            await #expect(throws: ControlError.self) { try await recording.value }
            _ = try await agent.service.mount(MountRequest(reference: image.reference))
            let reply = try await record(agent, image) { await expect(fixture, image, 4..<5) }
            #expect(reply.chunks == 1)
        }
    }

    // MARK: - Replay

    @Test func aTraceIsFetchedAfterTheMountAndNothingElse() async throws {
        let fixture = try AgentFixture()
        let image = try await image(fixture, "replay")
        try await attach(fixture, image, [20..<24, 3..<4, 19..<20, 8..<10])
        try await fixture.run(fixture.onlyWhatIsRead) { agent in
            let reply = try await agent.service.mount(MountRequest(reference: image.reference))
            #expect(await waitResident(fixture, image, 8), "no reader has read, and the trace's chunks are not here")
            #expect(await Wait.eventually(.seconds(20)) { outcome(agent, .replayed) == 1 })
            #expect(fixture.gate.counts.fills == 8 && fixture.gate.resident(image.blob) == 8)
            for chunks in [3..<4, 8..<10, 19..<24] { await expect(fixture, image, chunks) }
            #expect(fixture.gate.counts.fills == 8, "a chunk of the trace was not here")
            #expect(agent.metrics.traces.chunks.value == 8)
            let event = agent.metrics.events.events(after: 0).events.first { $0.kind == .traceReplayed }
            #expect(event?.detail.hasPrefix("8 of 8 chunks") == true, "\(event?.detail ?? "no event")")
            // Mounted already: no second look.
            _ = try await agent.service.mount(MountRequest(reference: image.reference))
            #expect(try await agent.service.umount(UmountRequest(manifestDigest: reply.manifestDigest)).released)
            _ = try await agent.service.mount(MountRequest(reference: image.reference))
            #expect(await Wait.eventually(.seconds(20)) { outcome(agent, .replayed) == 2 })
            #expect(fixture.gate.counts.fills == 8, "what is here is fetched again")
        }
        // The mount is there: another agent does not replay.
        try await fixture.run(fixture.onlyWhatIsRead) { agent in
            _ = try await agent.service.mount(MountRequest(reference: image.reference))
            await expect(fixture, image, 0..<1)
            #expect(fixture.gate.counts.fills == 9)
            #expect(TraceMetrics.Outcome.allCases.allSatisfy { outcome(agent, $0) == 0 })
        }
    }

    @Test func neighboursOfATraceComeInOneRequest() async throws {
        let fixture = try AgentFixture()
        let image = try await image(fixture, "ranges")
        // As several threads would have read them.
        try await attach(fixture, image, [9..<10, 8..<9, 11..<12, 10..<11, 30..<31])
        try await fixture.run(fixture.onlyWhatIsRead) { agent in
            _ = try await agent.service.mount(MountRequest(reference: image.reference))
            #expect(await waitResident(fixture, image, 5))
            let ranges = agent.metrics.rangeSeconds["registry/\(fixture.host)"]
            #expect(await Wait.eventually(.seconds(20)) { outcome(agent, .replayed) == 1 })
            // A range is counted after its chunks are resident.
            let chunks = agent.metrics.fetchedChunks["registry/\(fixture.host)"]
            #expect(await Wait.eventually(.seconds(20)) { chunks.value >= 5 && ranges.count >= 2 })
            #expect(ranges.count == 2, "\(ranges.count) requests for two pieces")
        }
    }

    @Test func anImageWithoutATraceAndOneWithABadOneAreMountedAllTheSame() async throws {
        let fixture = try AgentFixture()
        let (none, bad) = (try await image(fixture, "none"), try await image(fixture, "bad"))
        try await attach(fixture, bad, [0..<4], of: none.blob)
        try await fixture.run(fixture.onlyWhatIsRead) { agent in
            _ = try await agent.service.mount(MountRequest(reference: none.reference))
            #expect(await Wait.eventually(.seconds(20)) { outcome(agent, .absent) == 1 })
            #expect(try await agent.service.umount(UmountRequest(manifestDigest: none.manifest)).released)
            // The same content, so it is the same image elsewhere: away with it first.
            _ = try await agent.service.collectGarbage(GarbageRequest(dryRun: false))
            _ = try await agent.service.mount(MountRequest(reference: bad.reference))
            #expect(await Wait.eventually(.seconds(20)) { outcome(agent, .failed) == 1 })
            #expect(agent.metrics.traces.errors["invalid_document"].value == 1)
            #expect(fixture.gate.counts.fills == 0)
            await expect(fixture, bad, 0..<1)
        }
    }

    @Test func unmountingStopsAReplay() async throws {
        let fixture = try AgentFixture()
        let image = try await image(fixture, "stopped")
        try await attach(fixture, image, [0..<32])
        // So slow that it never ends by itself.
        let settings = fixture.settings { $0.limits.prefetchBytesPerSecond = 1 << 10 }
        try await fixture.run(settings) { agent in
            _ = try await agent.service.mount(MountRequest(reference: image.reference))
            #expect(await waitResident(fixture, image, 1), "the replay has not begun")
            #expect(try await agent.service.umount(UmountRequest(manifestDigest: image.manifest)).released)
            #expect(await Wait.eventually(.seconds(20)) { outcome(agent, .stopped) == 1 })
            #expect(fixture.gate.resident(image.blob) < 32)
        }
    }
}
