import ChunkCore
import Glibc
import HTTPTransfer
import Integrity
import LinuxSystem
import OCISpec
import RegistryClient
import Synchronization
import Telemetry
import TestSupport
import Testing

@testable import AgentTelemetry
@testable import Cluster
@testable import Downloads
@testable import Mirror
@testable import PullTestSupport

@Suite("The mirror streams", .serialized, .timeLimit(.minutes(3))) struct MirrorStreamTests {
    private static let piece = Int(LayerPieces.size)

    private let registry: RegistryFixture
    /// One layer of four pieces.
    private let image: PushedImage
    /// While it is closed, the second node does not get the last piece from the registry.
    private let barrier = DownloadBarrier()
    private var layer: [UInt8] { image.blobs[1] }

    init() async throws {
        registry = try RegistryFixture.start()
        let pieces = (1...3).map { [UInt8](repeating: $0, count: Self.piece) } + [[4, 5]]
        image = try await PushedImage.push(to: registry, "app", layers: [pieces.reduce([], +)])
    }

    /// The first node has pulled the image, and the second has its manifest and a containerd that keeps layers.
    private func withPeer(_ body: (_ peer: MirrorRig, _ table: PartTable, _ node: MirrorRig) async throws -> Void)
        async throws
    {
        try await PullCluster().with(2, registry) { rigs in
            let peer = try await MirrorRig(registry.host, directory: rigs[0].directory + "/mirror", on: rigs[0])
            let node = try await MirrorRig(
                registry.host, directory: rigs[1].directory + "/mirror", on: rigs[1], containerdBlobs: rigs[1].directory
            ) { [barrier] in if $0 == 2 { await barrier.admit(0, registry: nil) } }
            do {
                try await peer.pull(image)
                let key = image.key(of: image.digests[1])
                let id = WireID.layers(key.name, key: key.key)
                try #require(await Wait.eventually(.seconds(60)) { rigs[1].cluster.knowsCompleteCopy(of: id) })
                _ = try await node.manifest(image)
                try await body(peer, rigs[0].cluster.partTable, node)
            } catch { Issue.record(error) }
            for mirror in [peer, node] { try await mirror.stop() }
        }
    }

    private func expectRight(_ range: Range<Int>, from node: MirrorRig) async throws {
        let body = try await node.blob(1, of: image, range: "bytes=\(range.lowerBound)-\(range.upperBound - 1)").body
        #expect(SHA256.hash(body) == SHA256.hash(Array(layer[range])), "\(range)")
    }

    private func forgeries(seenBy node: MirrorRig) -> UInt64? {
        node.endpoint.service.dependencies.cluster?.view.metrics.fetchErrors["peer", "wrong_bytes"].value
    }

    @Test func aPeersPiecesAreServedBeforeTheLastArrives() async throws {
        try await withPeer { _, table, node in
            barrier.isOpen.store(false, ordering: .sequentiallyConsistent)
            table.intercept { $1 == 3 ? .absent : await $0.read($1, mayFetch: false, wait: .zero) }
            try await expectRight(0..<2 * Self.piece, from: node)
            #expect(node.bytes(from: "registry") == 0)
            barrier.isOpen.store(true, ordering: .sequentiallyConsistent)
            try await expectRight(2 * Self.piece..<layer.count, from: node)
        }
    }

    @Test func containerdsFileBecomesTheCopyOfALayerFromAPeer() async throws {
        try await withPeer { _, _, node in
            try await expectRight(0..<Self.piece, from: node)
            #expect(try Directory.names(node.directory + "/new").isEmpty, "no piece is written")
            try await expectRight(Self.piece..<layer.count, from: node)
            #expect(node.bytes(from: "peer") == UInt64(layer.count) && !node.cache.has(image.digests[1]))
            try Directory.replaceFile("\(node.directory)/../\(image.digests[1].hex)", layer)
            #expect(await Wait.eventually(.seconds(30)) { node.cache.has(image.digests[1]) })
            #expect(await node.cache.stored(image.descriptor(1))?.piece(3) == [4, 5])
            #expect(node.cache.bytes == 0)
        }
    }

    @Test func aPeersDamagedCopyFailsNoResponse() async throws {
        try await withPeer { peer, _, node in
            try File(path: peer.path(image.digests[1]), flags: O_WRONLY).writeAll([0], at: UInt64(Self.piece))
            try await expectRight(0..<layer.count, from: node)
            #expect(!peer.cache.has(image.digests[1]))
            #expect(forgeries(seenBy: node) == 0)
        }
    }

    @Test func aForgedPieceCutsOneResponseAndTheNextIsRight() async throws {
        try await withPeer { _, table, node in
            let forged = try File.memory(name: "forged", size: Self.piece)
            table.intercept { real, number in
                number == 0 ? .here(forged) { _ in } : await real.read(number, mayFetch: false, wait: .zero)
            }
            await #expect(throws: TransferError.self) { try await node.blob(1, of: image) }
            try await expectRight(0..<layer.count, from: node)
            #expect(forgeries(seenBy: node) == 1)
        }
    }

    private func withFullDisk(_ body: (MirrorRig) async throws -> Void) async throws {
        let directory = try TemporaryDirectory(prefix: "chunkd-mirror")
        defer { withExtendedLifetime(directory) {} }
        let node = try await MirrorRig(registry.host, directory: directory.path + "/m")
        node.budget.setMinFree(percent: 100)
        do { try await body(node) } catch { Issue.record(error) }
        try await node.stop()
    }

    @Test func withoutRoomParallelRangesCostOneCopy() async throws {
        try await withFullDisk { node in
            let step = 3 << 20
            try await withThrowingTaskGroup(of: Void.self) { group in
                // As containerd does, it begins with the first range.
                try await expectRight(0..<step, from: node)
                for start in stride(from: step, to: layer.count, by: step).reversed() {
                    group.addTask { try await expectRight(start..<min(start + step, layer.count), from: node) }
                }
                try await group.waitForAll()
            }
            #expect(node.bytes(from: "registry") == UInt64(layer.count) && node.cache.bytes == 0)
        }
    }

    @Test func withoutRoomAResumedPullAndALaterClientAreServed() async throws {
        try await withFullDisk { node in
            try await expectRight(3 * Self.piece - 1..<layer.count, from: node)
            try await expectRight(0..<layer.count, from: node)
        }
    }

    @Test func aPullMakesRoomInTheCacheBeforeItsClientWrites() async throws {
        let next = try await PushedImage.push(to: registry, "next", layers: [100_000])
        try await withFullDisk { node in
            node.budget.setMinFree(percent: 0)
            try await node.pull(image)
            try #require(node.cache.has(image.digests[1]))
            node.budget.setMinFree(percent: 100)
            let absent = try await node.ask("/v2/app/blobs/\(next.digests[1])?ns=\(registry.host)")
            #expect(absent.head.status == 404 && node.cache.has(image.digests[1]))
            try await node.pull(next)
            #expect(node.cache.bytes == UInt64(image.blobs[0].count + next.blobs[0].count))
        }
    }
}
