import ChunkCore
import Cluster
import Concurrency
import Fetching
import ImageState
import LayerPulls
import LinuxSystem
import OCISpec
import RegistryClient
import TestSupport
import Testing

@testable import PullTestSupport

@Suite(.timeLimit(.minutes(2))) struct LayerKeysTests {
    @Test func keysAreDerivedWhileAnotherRepositoryOfTheImageStalls() async throws {
        let (registry, silent) = (try RegistryFixture.start(), try SilentServer())
        defer { registry.stop() }
        let image = try await PushedImage.push(to: registry, "app", layers: [[1, 2, 3]], hasDiffIDs: true)
        func manifest(at reference: Reference) throws -> ResolvedManifest {
            try ResolvedManifest(
                digest: image.manifest, bytes: image.document,
                origins: [ImageOrigin(reference: reference, provenAt: 0)], config: image.blobs[0])
        }
        let (slow, small) = (try manifest(at: Reference("\(silent.host)/copy:1")), try manifest(at: image.repository))
        let node = try IndexRig(registry: registry.host)
        try await PullCluster().with(1, registry) { rigs in
            let keys = LayerKeys(node.node, rigs[0].cluster, policy: SharingPolicy())
            try await withThrowingTaskGroup(of: Void.self) { group in
                // Each waits for its samples for a few seconds.
                for _ in 0..<200 { group.addTask { _ = await keys.keys(of: slow.layers, in: slow) } }
                try #require(await Wait.eventually(.seconds(20)) { silent.isAsked })
                let found = try await withTimeout(.seconds(20)) { await keys.keys(of: small.layers, in: small) }
                #expect(found.count == 1)
                group.cancelAll()
            }
        }
    }
}
