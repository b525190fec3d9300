import ChunkCore
import Cluster
import Concurrency
import FetchScheduling
import ImageState
import Integrity
import LinuxSystem
import Fetching
import OCISpec
import RegistryClient
import TestSupport
import Testing

@testable import Downloads
@testable import LayerPulls
@testable import LazyIndex

@Suite("Offers to the cluster's indexer", .timeLimit(.minutes(3))) struct IndexOffersTests {
    /// Asks for every layer that a node can upload, and leaves all others waiting.
    private struct Indexer: IndexerConnection {
        let offers = Monitor<[IndexProtocol.Offer]>([])
        let uploaded = Monitor<Int>(0)

        func post(_ target: String, _ body: [UInt8], limit: Int, isUrgent: Bool) async throws -> (
            status: Int, body: [UInt8]
        ) {
            guard target == IndexProtocol.offerPath else {
                uploaded.withLock { $0 += body.count }
                return (200, [])
            }
            let offer: IndexProtocol.Offer = try OCIJSON.decode(IndexProtocol.Offer.self, from: body)
            offers.withLock { $0.append(offer) }
            // Stands for an indexer that never answers.
            if offer.reference.contains("stalled") { try await Task.sleep(for: .seconds(600)) }
            let states: [IndexProtocol.LayerState] = offer.layers.map { $0.canUpload ? .upload : .wait }
            return (200, try OCIJSON.encode(states))
        }
    }

    private let rig: IndexRig
    private let indexer = Indexer()
    private let offers: IndexOffers
    /// The node as `OptionalWork` sees it. Each look at the clock advances that by `step`.
    private let node = Monitor<(now: Duration, step: Duration, idleProcessors: Int, looks: Int)>(
        (.zero, .milliseconds(100), 2, 0))

    init() throws {
        let work = OptionalWork(
            processors: 2,
            now: { [node] in
                node.withLock { node in
                    node.looks += 1
                    node.now += node.step
                    return node.now
                }
            },
            usage: { [node] in node.withLock { YieldRule.Usage(idle: $0.now * $0.idleProcessors, own: .zero) } })
        rig = try IndexRig(optionalWork: work)
        offers = IndexOffers(indexer: IndexerClient(indexer), spools: rig.spools, puller: rig.puller, node: rig.node)
    }

    private func image(in repository: String, layers sizes: [UInt64]) throws -> ResolvedManifest {
        let digests: [Digest] = sizes.map { SHA256.hash(Array("\(repository) \($0)".utf8)) }
        let config: [UInt8] = Array(#"{"rootfs":{"diff_ids":\#(digests.map { "\($0)" })}}"#.utf8)
        let layers: [Descriptor] = zip(digests, sizes).map {
            Descriptor(mediaType: MediaTypes.ociLayerTar, digest: $0, size: $1)
        }
        func json(_ value: some Encodable) throws -> String {
            String(decoding: try OCIJSON.encode(value), as: UTF8.self)
        }
        let parts: [String] = [try json(Descriptor(MediaTypes.ociConfig, of: config)), try json(layers)]
        let bytes: [UInt8] = Array(#"{"schemaVersion":2,"config":\#(parts[0]),"layers":\#(parts[1])}"#.utf8)
        let origin = ImageOrigin(reference: try Reference("registry.test/\(repository):1"), provenAt: 0)
        var image = try ResolvedManifest(digest: SHA256.hash(bytes), bytes: bytes, origins: [origin], config: config)
        image.key = .publicImage
        return image
    }

    private func beginDownload(of layer: OCIImage.Layer, from origin: Reference) -> LayerSpool {
        rig.spools.begin(
            .keeping, of: layer.descriptor, key: LayerKey(secret: layer.diffID),
            from: rig.puller.source(origin, for: nil, peers: nil))
    }

    private func addFirstPiece(to spool: LayerSpool) async throws {
        let piece: File = try File.sealed(name: "piece", [UInt8](repeating: 0, count: Int(LayerPieces.size)))
        let location: PieceTable.Location? = await spool.keep(0, from: piece, isRequested: true)
        try #require(location != nil)
        spool.table.move(0, from: nil, to: location)
        spool.note(0, isHere: true)
    }

    @Test func aRunningDownloadIsUploadedUnderItsKeyAndGivenUpWhenItEnds() async throws {
        let manifest: ResolvedManifest = try image(in: "app", layers: [1 << 30, 64 << 20, 8 << 20, 6 << 20])
        let layers: [OCIImage.Layer] = manifest.allLayers
        // The largest has no piece, the second comes from another repository, and the last waits for the third.
        let spools: [LayerSpool] = try layers.indices.map {
            beginDownload(of: layers[$0], from: $0 == 1 ? try Reference("registry.test/other:1") : manifest.reference)
        }
        let downloads = Dictionary(uniqueKeysWithValues: spools.map { ($0.table.blob.digest, $0) })
        let following = Task { [offers] in try await offers.follow(downloads, of: manifest) }
        for number in [1, 2, 3] { try await addFirstPiece(to: spools[number]) }
        #expect(await Wait.eventually(.seconds(30)) { indexer.uploaded.withLock { $0 } == Int(LayerPieces.size) })
        following.cancel()
        for spool in spools { spool.end() }
        #expect(await Wait.eventually(.seconds(30)) { indexer.offers.withLock { $0.count } == 2 })
        let sent: [IndexProtocol.Offer] = indexer.offers.withLock { $0 }
        #expect(sent.allSatisfy { $0.image == spools[2].key.indexerID && $0.isOfLayer == true })
        #expect(sent.flatMap(\.layers).map(\.layer.digest) == [layers[2].diffID, layers[2].diffID])
        #expect(sent.flatMap(\.layers).map(\.canUpload) == [true, false])
    }

    @Test(arguments: ["idle CPUs", "a slow disk", "the pod's start"])
    func onABusyNodeAnOfferWaitsFor(event: String) async throws {
        defer { offers.stop() }
        node.withLock { ($0.step, $0.idleProcessors) = (.zero, 0) }
        let manifest = try image(in: "app", layers: [8 << 20])
        let spool = beginDownload(of: manifest.allLayers[0], from: manifest.reference)
        defer { spool.end() }
        try await addFirstPiece(to: spool)
        rig.node.fetchQueue.optionalWork.noteAwaitedWork()
        let following = Task { [offers] in
            if event == "the pod's start" { return offers.begin(manifest) }
            try await offers.follow([spool.table.blob.digest: spool], of: manifest)
        }
        defer { following.cancel() }
        #expect(await Wait.eventually(.seconds(30)) { node.withLock { $0.looks } >= 6 })
        #expect(indexer.offers.withLock { $0.isEmpty })
        switch event {
        case "idle CPUs": node.withLock { ($0.now, $0.idleProcessors) = (YieldRule.interval, 2) }
        case "a slow disk": spool.noteSlowDisk()
        default: node.withLock { $0.now = .seconds(3) }
        }
        #expect(await Wait.eventually(.seconds(30)) { !indexer.offers.withLock { $0.isEmpty } })
    }

    @Test(arguments: DownloadPriority.allCases) func onlyAPodsPullHoldsOffersBack(priority: DownloadPriority)
        async throws
    {
        let notes = Monitor<Int>(0)
        let engine = DownloadEngine(hasWaitingReaders: { false }, onAwaitedWork: { notes.withLock { $0 += 1 } })
        let layer = SHA256.hash([1])
        try await engine.pulling([layer], at: priority) { _ = try await engine.admitPiece(of: layer, at: .preheat) }
        #expect(notes.withLock { $0 } == (priority == .demand ? 2 : 0), "one for the piece, and one for the end")
    }

    @Test func aStalledRepositoryLeavesHalfOfTheOffers() async throws {
        defer { offers.stop() }
        let stalled: [ResolvedManifest] = try (1...256).map { try image(in: "stalled", layers: [$0]) }
        for manifest in stalled { offers.begin(manifest) }
        #expect(stalled.count { offers.isOffering($0.digest) } == 128)
        let small: ResolvedManifest = try image(in: "small", layers: [1])
        offers.begin(small)
        try #require(offers.isOffering(small.digest))
        let id: Digest = IndexProtocol.imageID(manifest: ImageKey.publicImage.indexerName(manifest: small.bytes))
        #expect(await Wait.eventually(.seconds(30)) { indexer.offers.withLock { $0.contains { $0.image == id } } })
    }
}
