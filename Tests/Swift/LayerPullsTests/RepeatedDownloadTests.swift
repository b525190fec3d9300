import ChunkCore
import Concurrency
import FetchScheduling
import Integrity
import LinuxSystem
import OCISpec
import RegistryClient
import Synchronization
import TestSupport
import Testing

@testable import Cluster
@testable import Downloads
@testable import ImageState
@testable import Images
@testable import LayerPulls
@testable import PullTestSupport

@Suite("Downloads of layers that the gate has", .timeLimit(.minutes(3))) struct RepeatedDownloadTests {
    private func withLayer(of size: Int, _ body: (PullRig, PushedImage, OCISpec.OCIImage.Layer) async throws -> Void)
        async throws
    {
        let registry = try RegistryFixture.start()
        defer { registry.stop() }
        let image = try await PushedImage.push(to: registry, "app", layers: [size])
        let blob = Descriptor(mediaType: "", digest: image.digests[1], size: UInt64(size))
        try await PullCluster().with(1, registry) {
            try await body($0[0], image, .init(descriptor: blob, compression: .none, diffID: blob.digest))
        }
    }

    @Test(arguments: [true, false]) func aDownloadThatLosesItsDraftBecomesTheProof(isHonest: Bool) async throws {
        try await withLayer(of: isHonest ? 26_000_000 : 1000) { rig, image, honest in
            let blob: Descriptor = honest.descriptor
            let layer = isHonest ? honest : .init(descriptor: blob, compression: .none, diffID: SHA256.hash([1]))
            let spool = rig.share(image, in: try File.memory(name: "spool"))
            var routes = DownloadContext(pieces: [blob.digest: spool])
            routes.proofLimit = { _ in
                #expect(rig.puller.engine.flights.running.isEmpty, "other pulls of the layer do not wait")
                return blob.size
            }
            rig.gate.dropsDrafts.withLock { $0 = true }
            let source = rig.puller.source(image.repository, for: nil, peers: nil)
            try await rig.puller.pull([layer], of: [source], with: routes) { _ in }
            #expect(rig.puller.layers.isObtained(layer.pair) == isHonest)
            #expect(spool.table.held.isEmpty == !isHonest)
            #expect(rig.bytes(from: "registry/\(image.repository.registry)") == blob.size)
        }
    }

    @Test func aPodJoinsAndRaisesAProofInOneSlot() async throws {
        try await withLayer(of: 1000) { rig, image, layer in
            let engine: DownloadEngine = rig.puller.engine
            let pod: PieceSource = rig.source(image.repository)
            let limit = DownloadBarrier()
            limit.isOpen.store(false, ordering: .sequentiallyConsistent)
            let prefetch = PieceSource(
                origin: pod.origin, fetcher: PieceFetcher(rig.registry, meter: limit.meter), peers: nil, engine: engine,
                priority: .prefetch, stalls: pod.stalls, work: pod.work)
            async let first: Void = rig.puller.prove(layer, from: prefetch, limit: 1000)
            #expect(await Wait.eventually(.seconds(30)) { !engine.queue.running.isEmpty })
            async let second: Void = rig.puller.prove(layer, from: pod, limit: 1000)
            #expect(await Wait.eventually(.seconds(30)) { !prefetch.isBackground(layer.diffID) })
            #expect(engine.queue.running.map(\.verifiedLayer) == [layer.diffID])
            limit.isOpen.store(true, ordering: .sequentiallyConsistent)
            _ = try await (first, second)
            let admitted: UInt64 = limit.admitted.load(ordering: .sequentiallyConsistent)
            #expect(admitted + rig.bytes(from: "registry/\(pod.origin.registry)") == 1000)
        }
    }

    @Test(arguments: [true, false]) func theIndexerFollowsAPullAndFetchesNothing(pullGoesOn: Bool) async throws {
        try await withLayer(of: 5_000_000) { rig, image, layer in
            let spool = rig.share(image, in: try File.memory(name: "spool"))
            let table = spool.table
            let pull = PieceDownload(
                table: table, store: spool, source: rig.puller.source(image.repository, for: nil, peers: nil))
            var pulled: [UInt8] = try await pull.bytes(of: 0)
            var uploaded: [UInt8] = []
            var isComplete: Bool = true
            do {
                try await SpoolReader(following: spool, mayBypassDisk: false).read { bytes, offset in
                    uploaded += bytes
                    if offset == 0, pullGoesOn { pulled += try await pull.bytes(of: 1) }
                    if offset == 0 { spool.end() }
                }
            } catch is SpoolReader.Interrupted { isComplete = false }
            #expect(isComplete == pullGoesOn && SHA256.hash(uploaded) == SHA256.hash(pulled))
            #expect(rig.bytes(from: "registry/\(image.repository.registry)") == UInt64(pulled.count))
        }
    }

    @Test(arguments: zip([true, true, false], [false, true, false]))
    func anUploadedPieceBypassesOnlyASlowDiskWithoutPeers(isSlow: Bool, hasPeer: Bool) async throws {
        let isWritten = hasPeer || !isSlow
        try await withLayer(of: Int(LayerPieces.size) + 1000) { rig, image, layer in
            let file = try File.memory(name: "spool")
            let spool = rig.share(image, in: file)
            let table = spool.table
            let pull = PieceDownload(
                table: table, store: spool, source: rig.puller.source(image.repository, for: nil, peers: nil))
            var pulled = try await pull.bytes(of: 0)
            if hasPeer { _ = await spool.read(0, mayFetch: false, wait: .zero) }
            if isSlow { spool.noteSlowDisk() }
            let reader = SpoolReader(following: spool, mayBypassDisk: true)
            try await reader.read { bytes, offset in
                #expect(SHA256.hash(bytes) == SHA256.hash(pulled))
                let next = Int(offset / LayerPieces.size) + 1
                if next < table.count { pulled = try await pull.bytes(of: next) }
            }
            #expect(spool.hasGaps != isWritten && reader.canStart == isWritten)
            #expect(try file.size() == layer.descriptor.size - (isWritten ? 0 : 1000))
            #expect(spool.residency.bits == [isWritten ? 3 : 1])
            #expect(rig.bytes(from: "registry/\(image.repository.registry)") == layer.descriptor.size)
            // A repeated upload fills the gap from the registry.
            #expect(try await pull.bytes(of: 1) == pulled)
            #expect(!spool.hasGaps)
        }
    }

    @Test(arguments: [true, false]) func downloadsForTheIndexerTakeBackgroundSlots(hasSpool: Bool) async throws {
        try await withLayer(of: 1000) { rig, image, layer in
            let pod: PieceSource = rig.source(image.repository)
            // A spool that has not kept the layer's piece.
            let spool = hasSpool ? rig.share(image, in: try File.sealed(name: "full", [])) : nil
            let download = SpoolReader(layer.descriptor, spool: spool, source: pod)
            func fillSlots(_ free: Int) async throws {
                try #require(download.canStart == (free > 0))
                #expect(pod.engine.hasSlot(for: pod.download(layer.diffID, blob: layer.diffID, isFile: false)))
                if free > 0 { try await download.read { _, _ in try await fillSlots(free - 1) } }
            }
            try await fillSlots(8)
            #expect(pod.engine.queue.running.isEmpty)
            #expect(rig.bytes(from: "registry/\(pod.origin.registry)") == 8000)
        }
    }

    @Test func aQueuedProofStartsWhenAPodNeedsIt() async throws {
        try await withLayer(of: 1000) { rig, image, layer in
            let pod: PieceSource = rig.source(image.repository)
            let prefetch = PieceSource(
                origin: pod.origin, fetcher: pod.fetcher, peers: nil, engine: pod.engine, priority: .prefetch,
                stalls: pod.stalls, work: pod.work)
            func fillSlots(_ number: UInt8) async throws {
                let other = prefetch.download(SHA256.hash([number]), blob: SHA256.hash([number]), isFile: false)
                if pod.engine.hasSlot(for: other) {
                    return try await pod.engine.writing(other) { try await fillSlots(number + 1) }
                }
                async let proof: Void = rig.puller.prove(layer, from: prefetch, limit: 1000)
                #expect(await Wait.eventually(.seconds(30)) { pod.engine.queue.waiting.count == 1 })
                try await rig.puller.prove(layer, from: pod, limit: 1000)
                try await proof
            }
            try await fillSlots(0)
            #expect(rig.puller.layers.isObtained(layer.pair))
        }
    }
}
