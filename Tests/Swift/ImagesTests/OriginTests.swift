import ChunkCore
import ControlAPI
import Fetching
import Glibc
import ImageState
import Images
import Integrity
import LinuxSystem
import OCISpec
import RegistryClient
import TestSupport
import Testing

@testable import Agent
@testable import AgentTestSupport
@testable import PullTestSupport

/// Images that several repositories name, and images of several registries: real registries, a gate in memory.
@Suite(.serialized, .timeLimit(.minutes(3))) struct OriginTests {
    private func image(
        _ raw: [UInt8], _ name: String, on registry: RegistryFixture
    ) async throws -> TestImage {
        try await TestImage.push(
            raw, to: "\(registry.host)/test/\(name):1", compressed: true, host: registry.host)
    }

    private func read(_ gate: FakeGate, _ image: TestImage, _ chunks: Range<Int>) async -> FakeGate.Read {
        let (blob, range) = (image.blob, image.range(chunks))
        return await off { gate.read(blob, range) }
    }

    private func expect(
        _ gate: FakeGate, _ image: TestImage, _ chunks: Range<Int>, location: SourceLocation = #_sourceLocation
    ) async {
        let found = await read(gate, image, chunks)
        #expect(found == .bytes(image.bytes(image.range(chunks))), sourceLocation: location)
    }

    @Test func aNameWhoseRegistryHasNoSuchImageTakesNothingFromTheOthers() async throws {
        let fixture = try AgentFixture()
        let other = try RegistryFixture.start()
        var random = SeededGenerator(seed: 1)
        let image = try await image(random.compressibleBytes(8 << 20), "app", on: fixture.registry)
        let nowhere = "\(other.host)/no/such@\(image.manifest)"
        try await fixture.run(others: [other.host]) { agent in
            _ = try await agent.service.mount(MountRequest(reference: image.reference))
            await expect(fixture.gate, image, 0..<2)
            // The node knows the image, so the second registry is not asked.
            _ = try await agent.service.mount(MountRequest(reference: nowhere))
            await expect(fixture.gate, image, 4..<6)
        }
        // Nor does the last name count after a restart.
        try await fixture.run(others: [other.host]) { agent in
            await expect(fixture.gate, image, 8..<10)
            #expect(try await agent.service.umount(UmountRequest(manifestDigest: image.manifest)).released)
            _ = try await agent.service.mount(MountRequest(reference: nowhere))
            await expect(fixture.gate, image, 12..<14)
        }
    }

    @Test func anImageIsReadFromTheRepositoryThatStillHasIt() async throws {
        let fixture = try AgentFixture()
        let other = try RegistryFixture.start()
        var random = SeededGenerator(seed: 2)
        let raw = random.compressibleBytes(8 << 20)
        let first = try await image(raw, "app", on: fixture.registry)
        let second = try await image(raw, "copy", on: other)
        #expect(first.manifest == second.manifest)
        try await fixture.run(others: [other.host]) { agent in
            for image in [first, second] {
                _ = try await agent.service.mount(MountRequest(reference: image.reference))
            }
            await expect(fixture.gate, first, 0..<2)
            // The later name goes, then comes back and the earlier one goes.
            other.stop()
            await expect(fixture.gate, first, 4..<6)
        }
        try await fixture.run(others: [other.host]) { _ in await expect(fixture.gate, first, 8..<10) }
    }

    /// Pushes another manifest for an image's blob, which says that it is stored raw.
    private func pushLie(about image: TestImage, on registry: RegistryFixture) async throws -> String {
        let client = RegistryClient(
            configuration: RegistryConfiguration(hosts: [registry.host: HostConfiguration(usesPlainHTTP: true)]))
        let reference = try Reference(image.reference)
        var manifest = try await client.imageManifest(reference, platform: .current).manifest
        manifest.layers[1].mediaType = MediaTypes.blobRaw
        manifest.layers[1].size = UInt64(image.raw.count)
        manifest.layers[1].annotations = [:]
        let name = reference.name + ":lie"
        _ = try await client.pushManifest(
            try OCIJSON.encode(manifest), mediaType: MediaTypes.ociManifest, to: try Reference(name))
        await client.shutDown()
        return name
    }

    @Test(arguments: [false, true])
    func aManifestThatDescribesABlobWronglyTakesNothingFromAnotherImage(isLast: Bool) async throws {
        let fixture = try AgentFixture()
        let other = try RegistryFixture.start()
        var random = SeededGenerator(seed: 6)
        let raw = random.compressibleBytes(4 << 20)
        let image = try await image(raw, "app", on: fixture.registry)
        let lie = try await pushLie(about: try await self.image(raw, "copy", on: other), on: other)
        try await fixture.run(others: [other.host]) { agent in
            for name in isLast ? [image.reference, lie] : [lie, image.reference] {
                _ = try await agent.service.mount(MountRequest(reference: name))
            }
            await expect(fixture.gate, image, 0..<4)
            await expect(fixture.gate, image, 9..<10)
        }
    }

    @Test func whileOneRegistrySaysNothingImagesOfAnotherAreReadSharedChunksIncluded() async throws {
        let fixture = try AgentFixture()
        let other = try RegistryFixture.start()
        var random = SeededGenerator(seed: 3)
        let shared = random.bytes(2 << 20)
        let hung = try await image(shared + random.bytes(8 << 20), "hung", on: other)
        let healthy = try await image(random.bytes(4 << 20) + shared, "healthy", on: fixture.registry)
        try await fixture.run(others: [other.host]) { agent in
            for image in [hung, healthy] {
                _ = try await agent.service.mount(MountRequest(reference: image.reference))
            }
            other.pause()
            let gate = fixture.gate
            // Twelve readers wait for the registry that says nothing, some of them for chunks that both images have.
            let blocked = (0..<12).map { number in
                let range = hung.range(number * 3..<number * 3 + 1)
                return Task { await off { gate.read(hung.blob, range) } }
            }
            let isBlocked = try await Wait.eventually(.seconds(20)) {
                try await agent.service.faults().blocked.count >= 12
            }
            #expect(isBlocked)
            let start = ContinuousClock.now
            await expect(gate, healthy, 0..<healthy.chunkCount)
            #expect(ContinuousClock.now - start < .seconds(5))
            // A reader that waited for a chunk that is here now has its bytes, though its own registry is still silent.
            #expect(await blocked[0].value == .bytes(hung.bytes(hung.range(0..<1))))
            other.resume()
            for (number, reader) in blocked.enumerated() {
                #expect(await reader.value == .bytes(hung.bytes(hung.range(number * 3..<number * 3 + 1))))
            }
        }
    }

    @Test func anImageThatIsMountedWhileTheGateIsReplacedIsServed() async throws {
        let fixture = try AgentFixture()
        var random = SeededGenerator(seed: 4)
        let image = try await image(random.compressibleBytes(4 << 20), "replaced", on: fixture.registry)
        try await fixture.run { agent in
            let gate = fixture.gate
            let before = fixture.registry.log.count
            fixture.registry.pause()
            async let mounted = agent.service.mount(MountRequest(reference: image.reference))
            // The mount is under way when the gate goes, and the next one is there before its parts are.
            try await Task.sleep(for: .milliseconds(200))
            let connections = gate.connections
            gate.dropConnection()
            #expect(await off { gate.waitConnected(after: connections) })
            fixture.registry.resume()
            _ = try await mounted
            #expect(await Wait.eventually(.seconds(20)) { fixture.registry.log.count > before })
            await expect(gate, image, 3..<5)
        }
    }

    @Test func aMountWaitsForAGateThatIsBeingReplaced() async throws {
        let fixture = try AgentFixture()
        var random = SeededGenerator(seed: 5)
        let images = [
            try await image(random.compressibleBytes(4 << 20), "one", on: fixture.registry),
            try await image(random.compressibleBytes(4 << 20), "two", on: fixture.registry),
        ]
        try await fixture.run { agent in
            for image in images {
                fixture.gate.dropConnection()
                _ = try await agent.service.mount(MountRequest(reference: image.reference))
                await expect(fixture.gate, image, 3..<5)
            }
        }
    }

    @Test func anImageThatTheGateGotAfterItsListIsServed() async throws {
        let fixture = try AgentFixture()
        var random = SeededGenerator(seed: 6)
        let image = try await image(random.compressibleBytes(4 << 20), "late", on: fixture.registry)
        try await fixture.run { agent in
            let gate = fixture.gate
            fixture.registry.pause()
            async let mounted = agent.service.mount(MountRequest(reference: image.reference))
            // The mount is under way when the gate goes.
            try await Task.sleep(for: .milliseconds(200))
            let connections = gate.connections
            gate.holdLists()
            gate.dropConnection()
            #expect(await off { gate.waitConnected(after: connections) })
            // The new gate says that it has no images, which the agent reads only when the image is mounted.
            fixture.registry.resume()
            _ = try await mounted
            #expect(await off { gate.releaseLists() })
            // This waits until the agent is in step with the gate.
            _ = try await agent.service.images()
            await expect(gate, image, 3..<5)
        }
    }

    @Test func anImageThatTakesTheRoomOfAnotherIsReadThoughBothHaveTheSameData() async throws {
        let fixture = try AgentFixture()
        var random = SeededGenerator(seed: 3)
        let raw = random.compressibleBytes(2 << 20)
        func push(_ tag: String, _ bootstrap: UInt8) async throws -> TestImage {
            try await TestImage.push(
                raw, to: "\(fixture.host)/test/shared:\(tag)", compressed: false, bootstrap: bootstrap,
                host: fixture.host)
        }
        let (old, new) = (try await push("1", 1), try await push("2", 2))
        try await fixture.run { agent in
            _ = try await agent.service.mount(MountRequest(reference: old.reference))
            await expect(fixture.gate, old, 0..<2)
            _ = try await agent.service.umount(UmountRequest(manifestDigest: old.manifest))
            fixture.gate.failWrites(UInt32(ENOSPC))
            _ = try await agent.service.mount(MountRequest(reference: new.reference))
            #expect(try await agent.service.images().images.map(\.manifestDigest) == [new.manifest])
            await expect(fixture.gate, new, 0..<4)
        }
    }

    @Test func aNameStandsForTheOldImageUntilTheNewOneIsHere() async throws {
        let fixture = try AgentFixture()
        var random = SeededGenerator(seed: 4)
        let old = try await image(random.compressibleBytes(1 << 20), "moving", on: fixture.registry)
        try await fixture.run { agent in
            _ = try await agent.service.mount(MountRequest(reference: old.reference))
            fixture.gate.setInUse(old.manifest, true)
            let new = try await image(random.compressibleBytes(1 << 20), "moving", on: fixture.registry)
            fixture.gate.failWrites(UInt32(ENOSPC))
            await #expect(throws: (any Error).self) {
                try await agent.service.mount(MountRequest(reference: new.reference))
            }
            fixture.registry.stop()
            let found = try await agent.service.mount(MountRequest(reference: new.reference))
            #expect(found.manifestDigest == old.manifest)
        }
    }

    @Test func anImageKnowsTheImageIndexThatItWasAskedForBy() throws {
        let config = Array(#"{"rootfs":{"type":"layers","diff_ids":[]}}"#.utf8)
        let bytes = try OCIJSON.encode(
            Manifest(
                config: Descriptor(mediaType: MediaTypes.ociConfig, digest: SHA256.hash(config), size: 42), layers: []))
        let digest = SHA256.hash(bytes)
        func origin(_ text: String) throws -> ImageOrigin { ImageOrigin(reference: try Reference(text), provenAt: 0) }
        func image(_ text: String) throws -> ResolvedManifest {
            try ResolvedManifest(digest: digest, bytes: bytes, origins: [origin(text)], config: config)
        }
        let index = "r.example/app@\(SHA256.hash([1]))"
        #expect(try image(index).imageIndex == Reference(index) && image(index).reference.digest == digest)
        // containerd says the image's own digest, and the reference that it was asked for.
        #expect(try image("r.example/app@\(digest)").adding([origin(index)]).imageIndex == Reference(index))
        #expect(try image("r.example/app:1").imageIndex == nil && image("r.example/app@\(digest)").imageIndex == nil)
    }
}
