import ChunkCore
import ControlAPI
import LinuxSystem
import PeerNetwork
import PeerTestSupport
import Settings
import Synchronization
import TestSupport
import Testing

@testable import Agent
@testable import Cluster
@testable import Eviction
@testable import ImageState
@testable import Images
@testable import AgentTestSupport
@testable import PullTestSupport

/// A new process with images that are mounted already: a real registry, a gate in memory.
@Suite(.timeLimit(.minutes(3))) struct RestartTests {
    /// The repository is not among the layer's last sources, and its image is unlikely to be taken over first.
    @Test func aWaitingReaderIsServedThroughTheOneImageWhoseRepositoryIsLeft() async throws {
        let fixture = try AgentFixture()
        var random = SeededGenerator(seed: 8)
        let raw: [UInt8] = random.bytes(1 << 19)
        var images: [TestImage] = []
        for number: UInt8 in 0..<20 {
            images.append(
                try await TestImage.push(
                    raw, to: "\(fixture.host)/app\(number):1", compressed: false, bootstrap: number,
                    host: fixture.host))
        }
        try await fixture.run(fixture.onlyWhatIsRead) { agent in
            for image in images { _ = try await agent.service.mount(MountRequest(reference: image.reference)) }
        }
        let repositories: String = fixture.registry.dataDirectory + "/docker/registry/v2/repositories"
        for number in 1..<20 { try Command.run("rm", "-r", "\(repositories)/app\(number)") }
        let (gate, image) = (fixture.gate, images[0])
        let reader = Task { await off { gate.read(image.blob, image.range(1..<2), within: .seconds(60)) } }
        #expect(await off { Wait.until(.seconds(20)) { gate.hasReaders } })
        try await fixture.run(fixture.onlyWhatIsRead) { _ in
            #expect(await reader.value == .bytes(image.bytes(image.range(1..<2))))
        }
    }

    @Test func aWaitingReaderNeedsNoOtherImageAndRemovalsLeaveNothing() async throws {
        let fixture = try AgentFixture()
        var random = SeededGenerator(seed: 9)
        var images: [TestImage] = []
        for number in 0..<18 {
            images.append(
                try await TestImage.push(
                    random.bytes(4096), to: "\(fixture.host)/app:\(number)", compressed: false, host: fixture.host))
        }
        try await fixture.run(fixture.onlyWhatIsRead) { agent in
            for image in images { _ = try await agent.service.mount(MountRequest(reference: image.reference)) }
        }
        // In the order of digests, it would be the last.
        let (gate, last) = (fixture.gate, try #require(images.max { $0.manifest < $1.manifest }))
        let others: [Digest] = images.map(\.manifest).filter { $0 != last.manifest }
        gate.holdLists()
        try await fixture.run(fixture.onlyWhatIsRead) { agent in
            let (locks, table) = (agent.images.locks, agent.images.table)
            let (served, signal) = AsyncStream.makeStream(of: Never.self)
            @ImageActor func block(_ rest: ArraySlice<Digest>) async {
                guard let first: Digest = rest.first else {
                    #expect(await off { gate.releaseLists() })
                    for await _ in served {}
                    return
                }
                await locks.exclusively(first) { await block(rest.dropFirst()) }
            }
            let blocking = Task { @ImageActor in await block(others[...]) }
            #expect(await off { gate.read(last.blob, 0..<4096) } == .bytes(last.bytes(0..<4096)))
            signal.finish()
            await blocking.value
            for image in images {
                _ = try await agent.images.evictor.removeOnRequest(image.manifest, name: image.reference)
            }
            #expect(await table.states.footprint == 0)
            #expect(try Directory.names(fixture.state + "/agent/content").isEmpty)
        }
    }

    @Test func metadataStaysWhileAnotherManifestIsUnreadable() async throws {
        let fixture = try AgentFixture()
        let image = try await TestImage.push(
            [UInt8](repeating: 1, count: 1 << 19), to: "\(fixture.host)/a:1", compressed: false, host: fixture.host)
        let content: String = fixture.state + "/agent/content"
        let other = GateProtocol.ImageInfo(
            manifest: image.blob, mounted: false, tainted: false, bootstrapSize: 1, path: "", blobs: [])
        try await fixture.run(fixture.onlyWhatIsRead) { agent in
            _ = try await agent.service.mount(MountRequest(reference: image.reference))
            try Command.run("ln", "-s", "missing", "\(content)/\(other.manifest.hex).manifest")
            await Task { @ImageActor in agent.images.table.states[other.manifest] = .init(info: other) }.value
            _ = try await agent.images.evictor.removeOnRequest(image.manifest, name: image.reference)
            let names: [String] = try Directory.names(content)
            #expect(names.contains { $0.hasSuffix(".index") })
        }
    }

    @Test func readersWhoHaveWaitedComeBeforePeersButNotForLong() async throws {
        let fixture = try AgentFixture()
        let authority = try await TestAuthority.make()
        let files = try await authority.files("node")
        let port = try Ports.free()
        let settings = fixture.settings { settings in
            settings.cluster.listen = AgentSettings.ListenAddress(host: "127.0.0.1", port: Int(port))
            settings.cluster.certFile = files.certificate
            settings.cluster.keyFile = files.key
            settings.cluster.caFile = files.bundle
            settings.cluster.trustDomain = "\(authority.trustDomain)"
        }
        var random = SeededGenerator(seed: 7)
        let image = try await TestImage.push(
            random.bytes(1 << 20), to: "\(fixture.host)/test/app:1", compressed: false, host: fixture.host)
        try await fixture.run(settings) { agent in
            _ = try await agent.service.mount(MountRequest(reference: image.reference))
        }
        // The reader waits for the next process, which waits for a silent registry.
        let (gate, range) = (fixture.gate, image.range(1..<2))
        let reader = Task { await off { gate.read(image.blob, range, within: .seconds(60)) } }
        #expect(await off { Wait.until(.seconds(20)) { gate.hasReaders } })
        fixture.registry.pause()
        let start = ContinuousClock.now
        try await fixture.run(settings) { agent in
            let cluster = try #require(agent.service.cluster)
            let isShared = await off {
                Wait.until(.seconds(30)) { cluster.blobs.table.withLock { !$0.swarms.isEmpty } }
            }
            #expect(isShared, "peers are not joined while a registry says nothing")
            #expect(ContinuousClock.now - start >= GateSync.maxPauseBeforeSharing)
            fixture.registry.resume()
            #expect(await reader.value == .bytes(image.bytes(range)))
        }
    }
}
