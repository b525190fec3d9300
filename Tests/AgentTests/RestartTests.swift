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
@testable import Images

/// A new process with images that are mounted already: a real registry, a gate in memory.
@Suite(.timeLimit(.minutes(3))) struct RestartTests {
    @Test func readersWhoHaveWaitedComeBeforePeersButNotForLong() async throws {
        let workshop = try Workshop()
        let authority = try await TestAuthority.make()
        let files = try await authority.files("node")
        let port = try Ports.free()
        let settings = workshop.settings { settings in
            settings.cluster.listen = AgentSettings.ListenAddress(host: "127.0.0.1", port: Int(port))
            settings.cluster.certFile = files.certificate
            settings.cluster.keyFile = files.key
            settings.cluster.caFile = files.bundle
            settings.cluster.trustDomain = "\(authority.trustDomain)"
        }
        var random = SeededGenerator(seed: 7)
        let image = try await TestImage.push(
            random.bytes(1 << 20), to: "\(workshop.host)/test/app:1", compressed: false, host: workshop.host)
        try await workshop.run(settings) { agent in
            _ = try await agent.service.mount(MountRequest(reference: image.reference))
        }
        // The reader waits for the next process, which waits for a silent registry.
        let (gate, range) = (workshop.gate, image.range(1..<2))
        let reader = Task { await off { gate.read(image.blob, range, within: .seconds(60)) } }
        #expect(await off { Wait.until(.seconds(10)) { gate.hasReaders } })
        workshop.registry.pause()
        let start = ContinuousClock.now
        try await workshop.run(settings) { agent in
            let cluster = try #require(agent.service.cluster)
            let isShared = await off {
                Wait.until(.seconds(30)) { cluster.blobs.table.withLock { !$0.swarms.isEmpty } }
            }
            #expect(isShared, "peers are not joined while a registry says nothing")
            #expect(ContinuousClock.now - start >= GateSync.readersFirst)
            workshop.registry.resume()
            #expect(await reader.value == .bytes(image.bytes(range)))
        }
    }
}
