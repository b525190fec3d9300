import ChunkCore
import ControlAPI
import Integrity
import Settings
import TestSupport
import Testing

@testable import Agent
@testable import Images
@testable import AgentTestSupport
@testable import PullTestSupport

/// Hashing what lies on disk, and what is done about damage.
@Suite(.serialized, .timeLimit(.minutes(2))) struct ScrubTests {
    private func info(_ image: UInt8, _ blobs: [(handle: UInt32, chunks: UInt32)]) -> GateProtocol.ImageInfo {
        let digest = SHA256.hash([image])
        return .init(
            manifest: digest, mounted: false, tainted: false, bootstrapSize: 1, path: "/",
            blobs: blobs.map {
                .init(
                    handle: $0.handle, digest: digest, rawSize: 1, chunkCount: $0.chunks, residentCount: 0,
                    residentBytes: 0, fullyCached: false)
            })
    }

    @Test func aPassSeesEachBlobOnceAndEnds() throws {
        let images = [
            info(1, [(0, 3), (1, 0), (2, 1)]), info(2, [(2, 1), (3, 2)]), info(3, []), info(4, [(0, 3), (4, 1)]),
        ]
        var cursor = ScrubCursor()
        var seen: [UInt32: [Int]] = [:]
        for _ in 0..<20 {
            guard let target = cursor.target(in: images) else { break }
            seen[target.blob.handle, default: []].append(target.cursor.chunk)
            cursor = target.cursor
            cursor.chunk += 1
        }
        #expect(seen == [0: [0, 1, 2], 2: [0], 3: [0, 1], 4: [0]])
        #expect(cursor.target(in: images) == nil)
        #expect(ScrubCursor().target(in: []) == nil)
        // An image that is gone is passed over.
        #expect(ScrubCursor(image: SHA256.hash([9]).hex, blob: 7, chunk: 3).target(in: images)?.cursor.chunk != 3)
    }

    @Test func damageThatNobodyReadsIsReplaced() async throws {
        let fixture = try AgentFixture()
        let image = try await image(fixture)
        let settings = fixture.settings { settings in
            settings.scrub.rateBytesPerSecond = nil
            settings.scrub.interval = .milliseconds(200)
        }
        try await fixture.run(settings) { agent in
            _ = try await agent.service.prefetch(PrefetchRequest(reference: image.reference)) { _ in }
            #expect(fixture.gate.counts.fills == image.chunkCount)
            fixture.gate.rot(image.blob, 3)
            let isReplaced = await Wait.eventually(.seconds(20)) {
                fixture.gate.counts.fills == image.chunkCount + 1
            }
            #expect(isReplaced)
            let hasEnded = try await Wait.eventually(.seconds(20)) {
                try await agent.service.stat().scrub?.lastPassSecondsAgo != nil
            }
            #expect(hasEnded)
        }
    }

    @Test func aReaderOfAnImageThatWasCompleteIsServedAfterDamage() async throws {
        let fixture = try AgentFixture()
        let image = try await image(fixture)
        try await fixture.run { agent in
            _ = try await agent.service.mount(MountRequest(reference: image.reference))
            _ = try await agent.service.prefetch(PrefetchRequest(reference: image.reference)) { _ in }
        }
        // An agent that has never had to know where this image comes from.
        try await fixture.run { agent in
            let known = try await agent.service.images().images
            #expect(known.count == 1)
            fixture.gate.lose(image.blob, 5)
            let (blob, range, gate) = (image.blob, image.range(5..<6), fixture.gate)
            let found = await off { gate.read(blob, range) }
            #expect(found == .bytes(image.bytes(range)))
        }
    }

    private func image(_ fixture: AgentFixture) async throws -> TestImage {
        var random = SeededGenerator(seed: 3)
        return try await TestImage.push(
            random.bytes(4 << 20), to: "\(fixture.host)/test/scrubbed:1", compressed: false, host: fixture.host)
    }
}
