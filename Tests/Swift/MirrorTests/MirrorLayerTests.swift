import ChunkCore
import Concurrency
import ControlAPI
import Glibc
import HTTPTransfer
import Integrity
import LinuxSystem
import OCISpec
import RegistryClient
import Synchronization
import TestSupport
import Testing

@testable import Cluster
@testable import Downloads
@testable import Images
@testable import Mirror
@testable import PullTestSupport

@Suite("The mirror shares layers in pieces", .serialized, .timeLimit(.minutes(3))) struct MirrorLayerTests {
    private struct Node: Sendable {
        let rig: PullRig
        let mirror: MirrorRig

        /// What the mirror and the pulls have downloaded.
        func bytes(from registry: RegistryFixture) -> UInt64 {
            mirror.bytes(from: "registry") + rig.bytes(from: "registry/\(registry.host)")
        }
    }

    private let registry: RegistryFixture
    /// Two pieces.
    private let base: [UInt8]
    /// While it is closed, no mirror gets the second piece from the registry.
    private let barrier = DownloadBarrier()

    init() throws {
        registry = try RegistryFixture.start()
        base = [UInt8](repeating: 1, count: Int(LayerPieces.size)) + [UInt8](repeating: 2, count: 100_000)
    }

    private func push(_ name: String = "app", top: UInt8 = 1) async throws -> PushedImage {
        try await PushedImage.push(to: registry, name, layers: [base, [top]], hasDiffIDs: true)
    }

    private func with(
        _ count: Int, quota: UInt64 = 1 << 30, isKeyed: Bool = false, _ body: ([Node]) async throws -> Void
    ) async throws {
        let sharing = SharingPolicy(keyedImages: isKeyed ? [try #require(RepositoryPattern("*"))] : [])
        try await PullCluster().with(count, registry) { rigs in
            var nodes: [Node] = []
            for rig in rigs {
                let mirror = try await MirrorRig(
                    registry.host, directory: rig.directory + "/mirror", quota: quota, sharing: sharing, on: rig
                ) { [barrier] in if $0 == 100_000 { await barrier.admit(0, registry: nil) } }
                nodes.append(Node(rig: rig, mirror: mirror))
            }
            do { try await body(nodes) } catch { Issue.record(error) }
            for node in nodes { try await node.mirror.stop() }
        }
    }

    private func key(of image: PushedImage) -> LayerKey {
        let blob = Descriptor(mediaType: "", digest: image.digests[1], size: UInt64(base.count))
        return LayerKey(
            host: registry.host, .init(descriptor: blob, compression: .none, diffID: blob.digest),
            sample: Array(base.suffix(4096)))
    }

    private func awaitSupplier(of image: PushedImage, at node: Node) async throws {
        let id: WireID = .layers(key(of: image).name, key: key(of: image).key)
        try #require(await Wait.eventually(.seconds(60)) { node.rig.cluster.knowsCompleteCopy(of: id) })
    }

    /// Begins a pull through a mirror, and returns when it has the first piece and waits for the second.
    private func beginHeldPull(_ image: PushedImage, on node: Node) async -> Task<Void, any Error> {
        barrier.isOpen.store(false, ordering: .sequentiallyConsistent)
        let pull = Task { try await node.mirror.pull(image) }
        #expect(await Wait.eventually(.seconds(60)) { barrier.isReached.load(ordering: .sequentiallyConsistent) })
        return pull
    }

    @Test(arguments: [1 << 30, 1 << 20] as [UInt64])
    func aNewBuildGetsItsBaseFromAPeer(quota: UInt64) async throws {
        let old = try await push()
        let new = try await push(top: 2)
        try await with(2, quota: quota) { nodes in
            try await nodes[0].mirror.pull(old)
            try await awaitSupplier(of: old, at: nodes[1])
            try await nodes[1].mirror.pull(new)
            #expect(nodes[1].bytes(from: registry) == new.blobs[0].count + 1)
            #expect(nodes.allSatisfy { $0.mirror.endpoint.service.dependencies.cache.bytes <= quota })
        }
    }

    @Test(arguments: [true, false]) func imagesAreListedWithTheirCachedLayers(isKeyed: Bool) async throws {
        let image = try await PushedImage.push(to: registry, "app", layers: [1000, 500])
        try await with(1, isKeyed: isKeyed) { nodes in
            let mirror: MirrorRig = nodes[0].mirror
            _ = try await mirror.manifest(image)
            #expect(mirror.endpoint.images.isEmpty)
            _ = try await mirror.blob(1, of: image)
            let listed = try #require(mirror.endpoint.images.first)
            #expect(listed.references == [image.repository.name])
            #expect(listed.rawBytes == 1500 && listed.residentBytes == 1000)
            let identity = try #require(mirror.endpoint.identities[image.manifest])
            #expect(identity.publicRepository == (isKeyed ? nil : image.repository.name))
        }
    }

    @Test func aKeyedLayerNeedsItsManifest() async throws {
        let old = try await push()
        let new = try await push(top: 2)
        try await with(2, isKeyed: true) { nodes in
            try await nodes[0].mirror.pull(old)
            #expect(!nodes[0].rig.cluster.partTable.providers.contains { $0.parts.key == key(of: old).key })
            try await nodes[1].mirror.pull(new)
            #expect(nodes[1].mirror.bytes(from: "peer") == 0)
        }
    }

    @Test func peersGetPiecesOfASlowLayerBeforeItsEnd() async throws {
        let image = try await push()
        try await with(3) { nodes in
            let first = await beginHeldPull(image, on: nodes[0])
            let others = nodes.dropFirst().map { node in Task { try await node.mirror.pull(image) } }
            for node in nodes.dropFirst() {
                #expect(await Wait.eventually(.seconds(60)) { node.mirror.bytes(from: "peer") >= LayerPieces.size })
            }
            barrier.isOpen.store(true, ordering: .sequentiallyConsistent)
            for pull in [first] + others { try await pull.value }
            #expect(nodes.reduce(0) { $0 + $1.bytes(from: registry) } <= base.count * 105 / 100)
        }
    }

    enum Order: Sendable { case mirrorFirst, together, pullFirst }

    /// Without diff IDs, the mirror derives the key from the manifest, as the rig's pulls do.
    @Test(arguments: zip([Order.mirrorFirst, .together, .together, .pullFirst], [1, 1, 2, 2]))
    func theMirrorAndAPullCostOneCopy(_ order: Order, nodes count: Int) async throws {
        let image = try await PushedImage.push(to: registry, "app", layers: [base])
        try await with(count) { nodes in
            let node: Node = nodes[0]
            if order == .mirrorFirst { try await node.mirror.pull(image) }
            let held = order == .together ? await beginHeldPull(image, on: node) : nil
            async let pull: Void = node.rig.pull(image)
            #expect(await Wait.eventually(.seconds(60)) { node.rig.gate.isWriting || !node.rig.gate.layers.isEmpty })
            barrier.isOpen.store(true, ordering: .sequentiallyConsistent)
            try await pull
            try await held?.value
            if order == .pullFirst { try await node.mirror.pull(image) }
            #expect(node.bytes(from: registry) == base.count + image.blobs[0].count)
        }
    }

    @Test func aPullFromAnotherRepositoryMustReadTheSample() async throws {
        let own = try await PushedImage.push(to: registry, "app", layers: [Array(base.suffix(200_000))])
        let friend = try await PushedImage.push(to: registry, "friend", layers: [own.blobs[1]])
        let thief = PushedImage(
            repository: try Reference(registry: registry.host, repository: "thief"), manifest: own.manifest,
            blobs: own.blobs)
        try await with(1) { nodes in
            try await nodes[0].mirror.pull(own)
            await #expect(throws: RegistryError.self) { try await nodes[0].rig.pull(thief) }
            try await nodes[0].rig.pull(friend)
            #expect(nodes[0].rig.bytes(from: "registry/\(registry.host)") == 4096)
        }
    }

    private func store(_ bytes: [UInt8], as image: PushedImage, in mirror: MirrorRig, from origin: String?) throws {
        let draft = try #require(try mirror.cache.begin(image.descriptor(1)))
        try draft.file.writeAll(bytes, at: 0)
        try mirror.cache.commit(draft, as: image.descriptor(1), checksums: [PieceChecksum(bytes)], from: origin)
    }

    @Test(arguments: [true, false]) func aBlobOfUnknownOriginNeedsMatchingSamples(matches: Bool) async throws {
        let image = try await PushedImage.push(to: registry, "app", layers: [1000])
        try await with(1) { nodes in
            let mirror: MirrorRig = nodes[0].mirror
            try store(matches ? image.blobs[1] : image.blobs[1].map { ~$0 }, as: image, in: mirror, from: nil)
            #expect(try await mirror.blob(1, of: image).body == image.blobs[1])
            #expect(mirror.bytes(from: "cache") == (matches ? 1000 : 0))
        }
    }

    @Test func anotherRegistryMustServeACachedBlobOnce() async throws {
        let image = try await PushedImage.push(to: registry, "app", layers: [1000])
        try await with(1) { nodes in
            let mirror: MirrorRig = nodes[0].mirror
            try store(image.blobs[1], as: image, in: mirror, from: "other.example/app")
            for _ in 0..<2 { #expect(try await mirror.blob(1, of: image).body == image.blobs[1]) }
            #expect(mirror.bytes(from: "registry") == 1000 && mirror.bytes(from: "cache") == 1000)
        }
    }

    @Test func aRestartedMirrorServesALayerUnderItsKey() async throws {
        let image = try await push()
        try await PullCluster().with(1, registry) { rigs in
            for isRestarted in [false, true] {
                let mirror = try await MirrorRig(registry.host, directory: rigs[0].directory + "/mirror", on: rigs[0])
                if !isRestarted { try await mirror.pull(image) }
                let cache: BlobCache = mirror.endpoint.service.dependencies.cache
                let own = rigs[0].cluster.partTable.providers.filter { $0.owner === cache }
                #expect(own.contains { $0.parts.key == key(of: image).key })
                try await mirror.stop()
            }
        }
    }

    @Test func aLayerWithATornSampleIsNotShared() async throws {
        let image = try await push()
        try await PullCluster().with(1, registry) { rigs in
            let directory: String = rigs[0].directory + "/mirror"
            let first = try await MirrorRig(registry.host, directory: directory, on: rigs[0])
            try await first.pull(image)
            try await first.stop()
            try File(path: first.path(image.digests[1]), flags: O_WRONLY)
                .writeAll([UInt8](repeating: 0, count: 4096), at: UInt64(base.count - 4096))
            let second = try await MirrorRig(registry.host, directory: directory, on: rigs[0])
            #expect(!second.endpoint.service.dependencies.cache.has(image.digests[1]))
            try await second.stop()
        }
    }

    @Test func aNodeWithoutRoomForASpoolStillUsesPeers() async throws {
        let image = try await push()
        try await with(2) { nodes in
            try await nodes[0].mirror.pull(image)
            try await awaitSupplier(of: image, at: nodes[1])
            nodes[1].rig.spools.budget.setMinFree(percent: 100)
            try await nodes[1].mirror.pull(image)
            #expect(nodes[1].mirror.bytes(from: "peer") >= UInt64(base.count))
        }
    }
}
