import Catalogue
import ChunkCore
import FetchScheduling
import Gossip
import ImageFormat
import Integrity
import LinuxSystem
import OCISpec
import Synchronization
import Telemetry
import TestSupport
import Testing
import Zstandard

@testable import AgentTelemetry
@testable import Cluster
@testable import Downloads
@testable import ImageState
@testable import Images
@testable import LayerPulls
@testable import RegistryClient
@testable import PullTestSupport

/// A layer that a peer has only as chunks.
private struct StoredLayer {
    let archive: [UInt8]
    var headers: [UInt8] = []
    var device: [UInt8] = []
    let index: ChunkIndex

    init(named name: String = "file") throws {
        var (tar, random) = (TarArchive(), SeededGenerator(seed: 1))
        tar.add(name, .file, random.bytes(5_000_000))
        var (splitter, raw, data, chunks) = (LayerSplitter(), [UInt8](), [UInt8](), [(end: UInt64, digest: Digest)]())
        func add(_ chunk: UnsafeRawBufferPointer) {
            data += chunk
            chunks.append((UInt64(data.count), SHA256.hash(Array(chunk))))
        }
        try tar.whole.withUnsafeBytes { try splitter.feed($0, headers: { raw += $0 }, chunk: add) }
        try splitter.finish(chunk: add)
        (archive, device, index) = (tar.whole, data, try ChunkIndex(chunks: chunks))
        headers = try raw.withUnsafeBytes { try FrameCompressor().compress($0) }
    }

    /// Shares it on `supplier`, and returns the copy as `asker` finds it with `asked`.
    func hold(
        _ layer: OCISpec.OCIImage.Layer, on supplier: PullRig, for asker: PullRig, key: LayerKey, asked: LayerKey
    ) throws -> PeerCopy {
        let parts = [headers, index.caibx(sizes: (min: 4096, average: 4096, max: 4 << 20))]
        let described = parts.map { Descriptor(mediaType: "", digest: SHA256.hash($0), size: UInt64($0.count)) }
        let blob = BlobKey(blob: layer.diffID, index: described[1].digest)
        let file = try File.sealed(name: "device", device)
        supplier.cluster.metadata.shareMetadata(ofLayer: key) { try? File.sealed(name: "part", parts[$0 == 3 ? 0 : 1]) }
        supplier.cluster.blobs.table.withLock { table in
            table.share(blob, as: key.id(of: blob), key: key.key, layout: BlobLayout(raw: index))
            table.swarms[blob]?.file = file
            table.swarms[blob]?.set([UInt8](repeating: 255, count: (index.count + 7) / 8))
        }
        supplier.cluster.blobs.publish([key.id(of: blob)])
        asker.cluster.metadata.shareMetadata(ofLayer: asked) { _ in nil }
        return PeerCopy(
            layer: layer, key: asked, peer: supplier.cluster.own,
            document: LayerDocument(headers: described[0], chunks: described[1]), cluster: asker.cluster,
            metrics: asker.metrics)
    }
}

extension TransferFaultTests {
    @Test func anUnknownErrorIsNotCorruptData() {
        struct Unknown: Error {}
        #expect(!LayerPuller.isOfBytes(Unknown()))
        #expect(LayerPuller.isOfBytes(LayerPuller.TooLong()))
    }

    /// The last argument is false metadata with the right chunks, which only the diff ID reveals.
    @Test(arguments: Fault.allCases.map(Optional.some) + [nil])
    func aRebuiltLayerKeepsToThePolicy(_ fault: Fault?) async throws {
        let (registry, good) = (try RegistryFixture.start(), try StoredLayer())
        let image = try await PushedImage.push(to: registry, "app", layers: [good.archive])
        let layer = OCISpec.OCIImage.Layer(
            descriptor: Descriptor(mediaType: "", digest: image.digests[1], size: UInt64(good.archive.count)),
            compression: .none, diffID: image.digests[1])
        let key = LayerKey(host: registry.host, layer, sample: Array(good.archive.suffix(4096)))
        try await PullCluster().with(2, registry) { rigs in
            let (supplier, node, barrier) = (rigs[0], rigs[1], DownloadBarrier())
            var stored = fault == nil ? try StoredLayer(named: "other") : good
            if fault == .damagedPeer { stored.device[4_900_000] ^= 1 }
            let asked = fault == .wrongCredentials ? LayerKey(host: registry.host, layer, sample: []) : key
            let routes = DownloadContext(copies: [
                layer.diffID: [try stored.hold(layer, on: supplier, for: node, key: key, asked: asked)]
            ])
            try #require(
                await Wait.eventually(.seconds(20)) {
                    node.cluster.view.state.withLock { state in
                        state.index.records(of: supplier.cluster.own).contains { $0.record.state == .complete }
                    }
                })
            if fault == .backoff {
                node.cluster.transfers.skipped.withLock {
                    $0.note(.stalled, of: supplier.cluster.own, in: image.repository.name, now: node.cluster.view.now)
                }
                registry.stop()
            }
            let isDelayed = fault == .rateLimit || fault == .waitingReader
            barrier.isOpen.store(!isDelayed, ordering: .sequentiallyConsistent)
            let source = PieceSource(
                origin: image.repository,
                fetcher: PieceFetcher(node.registry, meter: fault == .waitingReader ? nil : barrier.meter),
                peers: node.cluster,
                engine: DownloadEngine(maxDelay: .seconds(3600)) { fault == .waitingReader && barrier.isClosed() },
                priority: .prefetch, stalls: node.puller.stalls, work: node.puller.work)
            async let pulled: Void = node.puller.pull([layer], of: [source], with: routes) { _ in }
            if isDelayed {
                #expect(
                    await Wait.eventually(.seconds(30)) { barrier.isReached.load(ordering: .sequentiallyConsistent) })
                #expect(node.gate.taken.withLock { $0 } <= 512, "only the first header needs no chunk")
                barrier.isOpen.store(true, ordering: .sequentiallyConsistent)
            }
            try await pulled
            #expect(node.gate.layers.contains(layer.diffID))
            #expect(node.metrics.rebuiltLayers.value == (isDelayed || fault == .backoff ? 1 : 0))
            let isTrusted = node.cluster.view.snapshot.selector.isUsable(
                supplier.cluster.own, now: node.cluster.view.now)
            #expect(isTrusted == (fault != .damagedPeer))
            if fault == .wrongCredentials { #expect(supplier.cluster.view.clusterMetrics.servedBytes.value == 0) }
        }
    }
}
