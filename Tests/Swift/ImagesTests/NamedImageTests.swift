import ChunkCore
import Integrity
import TestSupport
import Testing

@testable import Agent
@testable import ControlAPI
@testable import ImageState
@testable import Images
@testable import AgentTestSupport

/// Images named as `chunkctl images` prints them, and removed one by one.
@Suite("Images by their digest", .timeLimit(.minutes(2)))
struct NamedImageTests {
    private func image(_ fixture: AgentFixture, _ name: String, seed: UInt64) async throws -> TestImage {
        var random = SeededGenerator(seed: seed)
        return try await TestImage.push(
            random.compressibleBytes(1 << 20), to: "\(fixture.host)/test/\(name):1", compressed: false,
            host: fixture.host)
    }

    @Test("the begin of a digest names an image of the node wherever one can be named")
    func short() async throws {
        let fixture = try AgentFixture()
        let image = try await image(fixture, "short", seed: 1)
        try await fixture.run { agent in
            let service = agent.service
            let unknown = await #expect(throws: ControlError.self) {
                try await service.mount(MountRequest(reference: image.manifest.short))
            }
            #expect(unknown?.code == .notFound)
            _ = try await service.mount(MountRequest(reference: image.reference))
            for name in [image.manifest.short, image.manifest.hex, "\(image.manifest)"] {
                #expect(try await service.mount(MountRequest(reference: name)).manifestDigest == image.manifest)
                #expect(
                    try await service.pin(PinRequest(reference: name, pinned: false)).manifestDigest == image.manifest)
                #expect(try await service.explain(ExplainRequest(subject: name)).kind == "image")
                let fetched = try await service.prefetch(PrefetchRequest(reference: name)) { _ in }
                #expect(fetched.manifestDigest == image.manifest)
                let verified = try await service.verify(VerifyRequest(reference: name, repair: false)) { _ in }
                #expect(verified.badChunks == 0 && verified.manifestDigest == image.manifest)
            }
            // As `chunkctl faults` prints blobs.
            #expect(try await service.explain(ExplainRequest(subject: image.blob.short)).kind == "blob")
            #expect(try await service.images().images.first?.references == [image.reference])
        }
    }

    @Test("an ambiguous digest is an error that names the images")
    func ambiguous() async throws {
        let fixture = try AgentFixture()
        let image = try await image(fixture, "known", seed: 1)
        try await fixture.run { agent in
            _ = try await agent.service.mount(MountRequest(reference: image.reference))
            let others = (1...11).map { SHA256.hash([$0]) }
            let error = await #expect(throws: AgentError.self) {
                try await agent.images.resolver.only([image.manifest] + others, "abcd")
            }
            let text = error?.message ?? ""
            #expect(error?.code == .conflict && text.contains("abcd matches several images"), "\(text)")
            #expect(text.contains("and 4 more"), "\(text)")
            let two = await #expect(throws: AgentError.self) {
                try await agent.images.resolver.only([image.manifest, others[0]], "abcd")
            }
            #expect(two?.message.contains("\(image.manifest.short) (\(image.reference))") == true)
        }
    }

    @Test("one image is removed, unless it is pinned or in use, which the error says")
    func removal() async throws {
        let fixture = try AgentFixture()
        let image = try await image(fixture, "removed", seed: 1)
        let other = try await self.image(fixture, "other", seed: 2)
        try await fixture.run { agent in
            let service = agent.service
            func refusal() async -> ControlError? {
                await #expect(throws: ControlError.self) {
                    try await service.removeImage(RemoveImageRequest(reference: image.reference))
                }
            }
            for one in [image, other] { _ = try await service.mount(MountRequest(reference: one.reference)) }
            fixture.gate.setInUse(image.manifest, true)
            let used = await refusal()
            #expect(used?.code == .conflict && used?.message.contains("in use") == true, "\(String(describing: used))")
            #expect(used?.hint.contains("umount") == true)
            fixture.gate.setInUse(image.manifest, false)
            _ = try await service.pin(PinRequest(reference: image.reference, pinned: true))
            let pinned = await refusal()
            #expect(pinned?.message.contains("is pinned: run chunkctl unpin \(image.manifest.short)") == true)
            _ = try await service.pin(PinRequest(reference: image.reference, pinned: false))
            let reply = try await service.removeImage(RemoveImageRequest(reference: image.manifest.short))
            #expect(reply.manifestDigest == image.manifest)
            #expect(try await service.images().images.map(\.manifestDigest) == [other.manifest])
            let gone = await refusal()
            #expect(gone?.code == .notFound)
        }
    }
}
