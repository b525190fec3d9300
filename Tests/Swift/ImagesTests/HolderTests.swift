import ChunkCore
import ControlAPI
import Foundation
import Gossip
import OCISpec
import PeerNetwork
import PeerTestSupport
import RegistryClient
import Settings
import TestSupport
import Testing

@testable import Agent
@testable import Cluster
@testable import Eviction
@testable import Fetching
@testable import ImageState
@testable import Images
@testable import Prefetching
@testable import AgentTestSupport
@testable import PullTestSupport

@Suite struct RetentionSegmentTests {
    @Test(arguments: [1, 2, 37, 63, 64, 65, 300, 2_049])
    func aContentRecordShowsExactlyWhichSegmentANodeHas(chunks: Int) {
        let segments = RetentionSegments(chunkCount: chunks, rawSize: UInt64(chunks) << 20)
        #expect((0..<segments.count).flatMap(segments.chunks) == Array(0..<chunks))
        for segment in Set([0, segments.count / 2, segments.count - 1]) {
            var bits = [UInt8](repeating: 0, count: (chunks + 7) / 8)
            for chunk in segments.chunks(of: segment) { bits[chunk / 8] |= 1 << (chunk % 8) }
            let record = ContentRecord(residency: bits, chunkCount: chunks)
            let expected: [Double] = (0..<chunks).map { segments.segment(of: $0) == segment ? 1 : 0 }
            #expect((0..<chunks).map { record.probability(ofChunk: $0, of: chunks) } == expected)
            #expect(segments.complete(in: bits) == UInt64(1) << segment)
        }
    }
}

@Suite struct RetentionOfferTests {
    @Test func anOfferTakesAFewNamesOfItsOwnRepository() throws {
        let digest: Digest = try #require(Digest(hex: String(repeating: "a", count: 64)))
        let pinned: String = "r.example/app@\(digest)"
        var offer = RetentionOffer(manifest: digest, reference: pinned, lastUsed: 0, layers: [])
        offer.add(names: ["r.example/app:4", "r.example/other:1", "no name", pinned])
        #expect(offer.names == ["r.example/app:4"])
        offer.add(names: ["r.example/app:3", "r.example/app:1", "r.example/app:2", "r.example/app:1"])
        #expect(offer.names == ["r.example/app:1", "r.example/app:2", "r.example/app:3"])
    }
}

@Suite struct RetainedFileTests {
    @Test(arguments: [(0, 60), (100, 160), (200, 200)] as [(UInt64, UInt64)])
    func spaceIsReservedOnlyWhileBytesArrive(arriving: UInt64, expected: UInt64) async {
        var checks: UInt64 = 0
        await FileDeliveries.awaitArrival(of: 200) {
            checks += 1
            return 200 - min(checks, arriving)
        }
        #expect(checks == expected)
    }
}

@Suite struct RetentionDrainTests {
    @Test(arguments: RetentionProgress.Reason.allCases, [false, true])
    func aDrainWaitsOnlyForWhatMayBeRetained(reason: RetentionProgress.Reason, expectsIndex: Bool) {
        let waits: Bool = RetentionService.timeout(for: reason, isActive: false, expectsIndex: expectsIndex) > .zero
        let isPossible: Bool = reason == .copying || reason == .noIndex && expectsIndex
        #expect(waits == isPossible)
    }

    @Test(arguments: RetentionProgress.Reason.allCases, [false, true])
    func aStoppingAgentWaitsOnlyForAFirstCopy(reason: RetentionProgress.Reason, expectsIndex: Bool) {
        func waits(copies: Int, _ obstacles: [RetentionProgress.Reason?]) -> Bool {
            RetentionService.isWorthWaiting(copies: copies, obstacles: obstacles, expectsIndex: expectsIndex)
        }
        let isPossible: Bool = reason == .copying || reason == .noIndex && expectsIndex
        #expect(waits(copies: 0, [reason]) == isPossible)
        // Its layers are held for other images, and no holder has opened this one.
        #expect(waits(copies: 2, [reason]) == isPossible)
        #expect(!waits(copies: 1, [reason, nil]))
        #expect(waits(copies: 0, [nil]) == expectsIndex)
        #expect(!waits(copies: 0, []))
    }
}

@Suite(.timeLimit(.minutes(5))) struct HolderTests {
    private struct Node {
        let gate: FakeGate
        let agent: AgentRuntime
        let retention: RetentionService
    }

    private let nodes: SeededCluster
    private var origin: AgentFixture { nodes.origin }
    private var image: TestImage { nodes.image }
    private var withheldList: URL { URL(fileURLWithPath: origin.state + "/agent/withheld.json") }

    init() async throws { nodes = try await SeededCluster(imageSeed: 70) }

    /// Runs an agent that downloads only what is read. Node 0 is the seed and a holder, and keeps its state.
    private func run(
        node number: Int, budget: UInt64 = 0, unshared: Bool = false, isPrivate: Bool = false, hasRole: Bool = false,
        _ body: (Node) async throws -> Void
    ) async throws {
        func configure(_ settings: inout AgentSettings) throws {
            settings.cluster.retainBytes = budget
            if isPrivate { settings.cluster.keyedImages = [try #require(RepositoryPattern("\(origin.host)/test/*"))] }
            if unshared { settings.cluster.unsharedImages = [try #require(RepositoryPattern("\(origin.host)/test/*"))] }
        }
        try await nodes.run(
            node: number, without: AgentFixture.Download.allCases, hasBlobFiles: true, isHolder: hasRole, configure
        ) { node in
            let retention = try #require(node.agent.images.retention)
            try await body(Node(gate: node.fixture.gate, agent: node.agent, retention: retention))
        }
    }

    private func read(_ chunks: Range<Int>, on node: Node) async throws {
        _ = try await node.agent.service.mount(MountRequest(reference: image.reference))
        let found = await off { [image] in node.gate.read(image.blob, image.range(chunks), within: .seconds(60)) }
        #expect(found == .bytes(image.bytes(image.range(chunks))))
    }

    /// Returns the number of images that are not retained.
    private func drain(_ node: Node) async throws -> UInt64? {
        try await node.agent.service.drain(DrainRequest(hydrate: false)) { _ in }.unretainedImages
    }

    private func prefetch(_ image: TestImage, on node: Node) async throws {
        _ = try await node.agent.service.prefetch(PrefetchRequest(reference: image.reference)) { _ in }
    }

    private func registryChunks(of node: Node) async throws -> UInt64 {
        try await node.agent.service.stat().sources.filter { $0.source.hasPrefix("registry") }.reduce(0) {
            $0 + $1.chunks
        }
    }

    @Test func theLastCopyOutlivesItsUserARestartAndItsFirstHolder() async throws {
        try await run(node: 0, budget: 64 << 20) { holder in
            try await run(node: 1) { worker in
                try await read(0..<2, on: worker)
                let learner = await worker.agent.images.opener.replayer.learner
                try #require(await Wait.eventually(.seconds(60)) { await learner.storedChunks(of: image.manifest) > 0 })
                try await prefetch(image, on: worker)
                #expect(try await drain(worker) == 0)
            }
            #expect(holder.gate.resident(image.blob) == image.chunkCount)
            #expect(try await registryChunks(of: holder) == 0)
        }
        try await run(node: 0, budget: 64 << 20) { holder in
            #expect(await holder.agent.images.table.retained == [image.manifest])
            try await run(node: 2, budget: 64 << 20) { successor in
                try #require(
                    await Wait.eventually(.seconds(60)) { holder.agent.cluster?.retention.holders().count == 2 })
                #expect(try await drain(holder) == 0)
                #expect(successor.gate.resident(image.blob) == image.chunkCount)
                #expect(try await registryChunks(of: successor) == 0)
                #expect(successor.agent.cluster?.metadata.has(.learnedTrace, of: image.manifest) == true)
                try await read(0..<1, on: successor)
                #expect(await successor.agent.images.table.retained.isEmpty)
            }
        }
    }

    @Test func aHolderKnowsAnImageByItsTagAfterAHandover() async throws {
        try await run(node: 0, budget: 64 << 20) { holder in
            try await run(node: 1) { worker in
                try await prefetch(image, on: worker)
                await worker.retention.handOver { _ in }
                #expect(holder.gate.resident(image.blob) == image.chunkCount)
                await worker.retention.handOver { Issue.record("it waits again, for \($0) images") }
                #expect(try await worker.agent.service.images().images.map(\.retained) == [nil])
            }
            let service: AgentService = holder.agent.service
            let listed: ImageSummary = try #require(try await service.images().images.first)
            #expect(listed.retained == true && listed.offeredReferences == [image.reference])
            #expect(
                try await service.explain(ExplainRequest(subject: image.reference)).blobs.map(\.blob) == [image.blob])
            // Mounts use the resolver, which must not trust another node's names.
            await #expect(throws: AgentError.self) {
                try await holder.agent.images.resolver.storedDigest(image.reference)
            }
            #expect(
                try await service.removeImage(RemoveImageRequest(reference: image.reference)).manifestDigest
                    == image.manifest)
        }
    }

    @Test func aMarkerOutlastsTheAgentsFilesUntilTheNodeUsesTheImage() async throws {
        try await run(node: 0, budget: 64 << 20, isPrivate: true, hasRole: true) { _ in
            try await run(node: 1, isPrivate: true) { worker in
                try await prefetch(image, on: worker)
                #expect(try await drain(worker) == 0)
            }
        }
        #expect(try origin.gate.withholds(image.manifest))
        #expect(try JSONDecoder().decode([Digest].self, from: Data(contentsOf: withheldList)) == [image.manifest])

        try Data("[".utf8).write(to: withheldList)
        try await run(node: 0, isPrivate: true) { node in
            let table: ImageTable = node.agent.images.table
            try #require(await Wait.eventually(.seconds(60)) { await table.isComplete })
            await node.agent.images.evictor.kept.sendToGate()
            #expect(await table.hides(image.manifest, from: "r.example/other") == true)
            #expect(try node.gate.withholds(image.manifest))
            #expect(await table.retained.isEmpty, "it may be the node's own, so it is not evicted first")
            #expect(try String(contentsOf: withheldList, encoding: .utf8) == "[]")
            try await read(0..<1, on: node)
            #expect(try !node.gate.withholds(image.manifest))
        }
    }

    @Test func whatNoNodeHasIsNeverDownloaded() async throws {
        try await run(node: 0, budget: 64 << 20) { holder in
            try await run(node: 1) { worker in
                try await read(3..<6, on: worker)
                try #require(await Wait.eventually(.seconds(60)) { holder.gate.resident(image.blob) == 3 })
                let key = try #require(await holder.agent.images.table.keys(of: [image.manifest]).first)
                let outcome = await holder.agent.images.dependencies.fetchQueue.retain([.init(key, 10..<12)])
                #expect(outcome.failed == 2)
                try await read(20..<21, on: worker)
                #expect(try await drain(worker) == 1)
                #expect(await worker.retention.progress(of: image.manifest).reason == .incomplete)
                #expect(holder.gate.resident(image.blob) == 4 && worker.gate.resident(image.blob) == 4)
                #expect(try await registryChunks(of: holder) == 0)
            }
        }
    }

    @Test(arguments: [0, 1]) func anImageThatEitherNodeDoesNotShareIsNotRetained(node: Int) async throws {
        try await run(node: 0, budget: 64 << 20, unshared: node == 0) { holder in
            try await run(node: 1, unshared: node == 1) { worker in
                try await prefetch(image, on: worker)
                _ = try await drain(worker)
                #expect(await worker.retention.progress(of: image.manifest).reason == .unshared)
                #expect(try await holder.agent.gate.list().isEmpty)
                #expect(await holder.retention.holder?.images.entries.count == 1 - node)
            }
        }
    }

    @Test func anImageThatItsRepositoryDoesNotGiveTheHolderIsNotRetained() async throws {
        try await run(node: 0, budget: 64 << 20) { holder in
            let held = try #require(await holder.retention.holder?.images)
            let json = #"{"id": "\#(image.blob)", "bytes": 1024, "chunks": 1}"#
            let offer = RetentionOffer(
                manifest: image.manifest, reference: "\(origin.host)/other/app@\(image.manifest)", lastUsed: 1,
                layers: [try JSONDecoder().decode(RetentionOffer.Layer.self, from: Data(json.utf8))])
            await held.take(offer, from: try #require(NodeName("node-1")))
            try #require(
                await Wait.eventually(.seconds(60)) { await held.obstacle(to: image.manifest) == .unauthorized })
            #expect(try await holder.agent.gate.list().isEmpty)
        }
    }

    @Test(arguments: [false, true]) func aPrivateNameGoesOnlyToCertifiedHolders(hasRole: Bool) async throws {
        try await run(node: 0, budget: 64 << 20, isPrivate: true, hasRole: hasRole) { holder in
            try await run(node: 2, budget: 64 << 20, isPrivate: true) { stranger in
                try await run(node: 1, isPrivate: true) { worker in
                    try #require(await Wait.eventually(.seconds(60)) { worker.agent.cluster?.memberCount == 3 })
                    try await prefetch(image, on: worker)
                    #expect(try await drain(worker) == (hasRole ? 0 : 1))
                }
                #expect(await holder.retention.holder?.images.entries.isEmpty == !hasRole)
                #expect(await stranger.retention.holder?.images.entries.isEmpty == true)
                let name = try #require(NodeName(hasRole ? "node-2" : "node-1"))
                #expect(await holder.retention.holder?.answer(RetentionRequest(), from: name).inventory == nil)
            }
        }
    }

    @Test func aHolderWithoutTheRoleRefusesPrivateImages() async throws {
        try await run(node: 0, budget: 64 << 20, isPrivate: true) { holder in
            let held = try #require(await holder.retention.holder?.images)
            let json = #"{"id": "\#(image.blob)", "bytes": 1024, "chunks": 1}"#
            let offer = RetentionOffer(
                manifest: image.manifest, reference: try Reference(image.reference).byDigest(image.manifest).canonical,
                lastUsed: 1, layers: [try JSONDecoder().decode(RetentionOffer.Layer.self, from: Data(json.utf8))])
            await held.take(offer, from: try #require(NodeName("node-1")))
            try #require(
                await Wait.eventually(.seconds(60)) { await held.obstacle(to: image.manifest) == .unauthorized })
            #expect(try await holder.agent.gate.list().isEmpty)
        }
    }

    @Test(arguments: [false, true]) func diskPressureEvictsRetainedImagesAtOnce(byDigest: Bool) async throws {
        try await run(node: 0, budget: 64 << 20) { holder in
            try await run(node: 1) { worker in
                try await prefetch(image, on: worker)
                #expect(try await drain(worker) == 0)
            }
            let evictor = holder.agent.images.evictor
            #expect(try await evictor.collect(.free(1), dryRun: true).count == 1)
            let name: String = byDigest ? "\(image.manifest)" : image.reference
            _ = try await holder.agent.service.prefetch(PrefetchRequest(reference: name)) { _ in }
            #expect(try await evictor.collect(.free(1), dryRun: true).isEmpty)
        }
    }

    @Test func aNewerImageDisplacesAnOlderOne() async throws {
        var random = SeededGenerator(seed: 71)
        let newer = try await TestImage.push(
            random.bytes(2 << 20), to: "\(origin.host)/test/app:2", compressed: false, host: origin.host)
        try await run(node: 0, budget: 3 << 20) { holder in
            try await run(node: 1) { worker in
                try await prefetch(image, on: worker)
                try #require(
                    await Wait.eventually(.seconds(60)) {
                        await worker.retention.progress(of: image.manifest).reason == nil
                    })
                try await prefetch(newer, on: worker)
                #expect(try await drain(worker) == 1)
                #expect(try await holder.agent.gate.list().map(\.manifest) == [newer.manifest])
                #expect(holder.gate.resident(newer.blob) == newer.chunkCount)
            }
        }
    }
}
