import ChunkCore
import ControlAPI
import Settings
import Synchronization
import TestSupport
import Testing

@testable import Agent
@testable import Fetching
@testable import ImageState
@testable import Images
@testable import AgentTestSupport

@Suite("Pinned images", .timeLimit(.minutes(2)))
struct PinTests {
    private func image(_ fixture: AgentFixture, _ name: String, seed: UInt64) async throws -> TestImage {
        var random = SeededGenerator(seed: seed)
        return try await TestImage.push(
            random.compressibleBytes(1 << 20), to: "\(fixture.host)/test/\(name):1", compressed: false,
            host: fixture.host)
    }

    @Test("who was told that an image is pinned has it, whatever is collected meanwhile")
    func race() async throws {
        let fixture = try AgentFixture()
        let image = try await image(fixture, "raced", seed: 1)
        try await fixture.run { agent in
            for _ in 0..<10 {
                _ = try await agent.service.mount(MountRequest(reference: image.reference))
                #expect(try await agent.service.umount(UmountRequest(manifestDigest: image.manifest)).released)
                async let collected = agent.service.collectGarbage(GarbageRequest(dryRun: false))
                async let pinned = agent.service.pin(PinRequest(reference: image.reference, pinned: true))
                let isPinned = (try? await pinned) != nil
                #expect(try await collected.removed.isEmpty == isPinned)
                #expect(try await agent.service.images().images.map(\.pinned) == (isPinned ? [true] : []))
                if isPinned { _ = try await agent.service.pin(PinRequest(reference: image.reference, pinned: false)) }
            }
        }
    }

    @Test("gc and image rm wait for an image that another operation holds", arguments: ["gc", "dry run", "rm"])
    func busy(command: String) async throws {
        let fixture: AgentFixture = try AgentFixture()
        let image: TestImage = try await image(fixture, "held", seed: 1)
        let (reference, digest): (String, Digest) = (image.reference, image.manifest)
        try await fixture.run { agent in
            _ = try await agent.service.mount(MountRequest(reference: reference))
            #expect(try await agent.service.umount(UmountRequest(manifestDigest: digest)).released)
            // The takeover after a restart holds each image in this way.
            let removal: Task<[Digest], any Error> = await agent.images.locks.exclusively(digest) { @Sendable in
                let hasEnded: Mutex<Bool> = Mutex(false)
                let removal: Task<[Digest], any Error> = Task {
                    defer { hasEnded.withLock { $0 = true } }
                    if command == "rm" {
                        let request: RemoveImageRequest = RemoveImageRequest(reference: reference)
                        return [try await agent.service.removeImage(request).manifestDigest]
                    }
                    let request: GarbageRequest = GarbageRequest(dryRun: command == "dry run")
                    return try await agent.service.collectGarbage(request).removed.map(\.manifestDigest)
                }
                let deadline: ContinuousClock.Instant = .now + .seconds(10)
                while await agent.images.locks.waitingForIdle == 0, !hasEnded.withLock({ $0 }), .now < deadline {
                    await Task.yield()
                }
                return removal
            }
            #expect(try await removal.value == [digest])
        }
    }

    @Test("pinned images stay, also after a restart, and nothing is removed while the pins are unknown")
    func collection() async throws {
        let fixture = try AgentFixture()
        let kept = try await image(fixture, "kept", seed: 1)
        let other = try await image(fixture, "other", seed: 2)
        let everything = GarbageRequest(dryRun: false)
        try await fixture.run { agent in
            for image in [kept, other] {
                _ = try await agent.service.mount(MountRequest(reference: image.reference))
                #expect(try await agent.service.umount(UmountRequest(manifestDigest: image.manifest)).released)
            }
            let reply = try await agent.service.pin(PinRequest(reference: kept.reference, pinned: true))
            #expect(reply.manifestDigest == kept.manifest && reply.pinned)
            let missing = await #expect(throws: ControlError.self) {
                try await agent.service.pin(PinRequest(reference: "\(fixture.host)/test/none:1", pinned: true))
            }
            #expect(missing?.code == .notFound)
        }
        try await fixture.run { agent in
            let removed = try await agent.service.collectGarbage(everything).removed
            #expect(removed.map(\.manifestDigest) == [other.manifest])
            #expect(try await agent.service.images().images.map(\.pinned) == [true])
            let reply = try await agent.service.pin(PinRequest(reference: "\(kept.manifest)", pinned: false))
            #expect(reply.manifestDigest == kept.manifest && !reply.pinned)

            // The catalogue is broken while chunkd runs.
            let script = "import sqlite3,sys; sqlite3.connect(sys.argv[1]).execute('DROP TABLE reference')"
            try Command.run("python3", "-c", script, fixture.state + "/agent/catalogue.sqlite")
            let error = await #expect(throws: ControlError.self) {
                try await agent.service.collectGarbage(everything)
            }
            #expect(error?.message.contains("no such table: reference") == true, "\(String(describing: error))")
            #expect(try await agent.gate.list().map(\.manifest) == [kept.manifest])
        }
    }
}
