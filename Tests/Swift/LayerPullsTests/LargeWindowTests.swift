import AgentTelemetry
import ChunkCore
import Concurrency
import FetchScheduling
import Integrity
import LinuxSystem
import OCISpec
import RegistryClient
import Synchronization
import Telemetry
import TestSupport
import Testing

@testable import Cluster
@testable import Downloads
@testable import LayerPulls
@testable import LazyIndex
@testable import PullTestSupport

/// Serialized, since the windows belong to the process.
@Suite(.serialized, .timeLimit(.minutes(3))) struct LargeWindowTests {
    private static let zeros: Int = 129 << 20

    /// A zstd frame with a window of 256 MiB: run-length blocks of 128 KiB of zeros, and one byte (RFC 8878, 3.1.1).
    private static func frame(endingWith byte: UInt8) -> [UInt8] {
        let blocks = repeatElement([0x02, 0x00, 0x10, 0] as [UInt8], count: zeros >> 17).joined()
        return [0x28, 0xB5, 0x2F, 0xFD, 0, (28 - 10) << 3] + Array(blocks) + [0x09, 0, 0, byte]
    }

    @Test func aProcessHasTwoWindowsAndAWaitForOneCanBeCancelled() async throws {
        var granted: [LargeWindow] = [LargeWindow(for: "first"), LargeWindow(for: nil)]
        try #require(granted.allSatisfy { $0.take() })
        let refusals = Monitor<Int>(0)
        @Sendable func claim() async throws {
            try await LargeWindow.claiming(for: "third") { window in
                if window.take() { return }
                refusals.withLock { $0 += 1 }
                throw LargeWindow.Unavailable()
            }
        }
        let (cancelled, waiting) = (Task { try await claim() }, Task { try await claim() })
        #expect(await Wait.eventually(.seconds(20)) { refusals.withLock { $0 } == 2 })
        cancelled.cancel()
        await #expect(throws: CancellationError.self) { try await cancelled.value }
        granted.removeLast()
        try await waiting.value
        withExtendedLifetime(granted) {}
    }

    @Test func aRefusalBlamesNoSource() {
        var plan = LayerPlan(LayerPlan.Facts(repositories: 2, peerHasChunks: true, peerHasAllPieces: true))
        #expect(plan.step(after: LayerPuller.failure(LargeWindow.Unavailable(), hasPiecesFromPeers: true)) == .fail)
        #expect(!LayerPuller.isCorruption(LargeWindow.Unavailable()))
    }

    @Test func aStalledRepositoryLeavesAWindowAndWaitsForItsOwnWithoutASlot() async throws {
        let registry = try RegistryFixture.start()
        defer { registry.stop() }
        // A skippable frame gives each layer a short second piece.
        let padding: [UInt8] = [0x50, 0x2A, 0x4D, 0x18, 0, 0, 0x40, 0] + [UInt8](repeating: 0, count: 4 << 20)
        let blobs: [[UInt8]] = (0..<3).map { Self.frame(endingWith: $0) + padding }
        let slow = try await PushedImage.push(to: registry, "slow", layers: Array(blobs[..<2]))
        let small = try await PushedImage.push(to: registry, "small", layers: [blobs[2]])
        let layers: [OCISpec.OCIImage.Layer] = blobs.enumerated().map { number, blob in
            var archive = [UInt8](repeating: 0, count: Self.zeros + 1)
            archive[Self.zeros] = UInt8(number)
            return .init(
                descriptor: Descriptor(mediaType: "", digest: SHA256.hash(blob), size: UInt64(blob.count)),
                compression: .zstd, diffID: SHA256.hash(archive))
        }
        try await PullCluster().with(1, registry) { rigs in
            let (rig, engine) = (rigs[0], rigs[0].puller.engine)
            let source: PieceSource = rig.puller.source(small.repository, for: nil, peers: nil)
            let barrier = DownloadBarrier()
            barrier.isOpen.store(false, ordering: .sequentiallyConsistent)
            defer { barrier.isOpen.store(true, ordering: .sequentiallyConsistent) }
            let meter = DownloadMeter(
                admit: { if $0 < LayerPieces.size { await barrier.admit($0, registry: $1) } }, record: { _, _, _ in })
            let stalling = PieceSource(
                origin: slow.repository, fetcher: PieceFetcher(rig.registry, meter: meter), peers: nil, engine: engine,
                priority: .demand, stalls: source.stalls, work: source.work)
            async let stalled: Void = rig.puller.pull(Array(layers[..<2]), of: [stalling], with: .init()) { _ in }
            try #require(await Wait.eventually(.seconds(60)) { rig.gate.taken.withLock { $0 } > 240 << 20 })
            try await rig.puller.pull([layers[2]], of: [source], with: .init()) { _ in }
            #expect(rig.gate.layers == [layers[2].diffID])
            #expect(await Wait.eventually(.seconds(20)) { engine.queue.running.count == 1 })
            barrier.isOpen.store(true, ordering: .sequentiallyConsistent)
            try await stalled
            #expect(rig.gate.layers.count == 3 && rig.metrics.mismatches.value == 0)
        }
    }
}
