import ChunkCore
import ControlAPI
import Gossip
import Integrity
import LazyIndex
import LinuxSystem
import OCISpec
import PeerNetwork
import PeerTestSupport
import RegistryClient
import Settings
import Synchronization
import Telemetry
import TestSupport
import Testing

@testable import Agent
@testable import AgentTelemetry
@testable import Cluster
@testable import ImageState
@testable import Images
@testable import Prefetching
@testable import AgentTestSupport
@testable import PullTestSupport

@Suite(.serialized, .timeLimit(.minutes(5))) struct LearnedTraceTests {
    private typealias Node = SeededCluster.Node

    private let nodes: SeededCluster
    private var origin: AgentFixture { nodes.origin }
    private var image: TestImage { nodes.image }

    init() async throws { nodes = try await SeededCluster(imageSeed: 9) }

    /// Mounts the image, and returns the outcome of its trace lookup and replay.
    @discardableResult
    private func mount(on node: Node) async throws -> TraceMetrics.Outcome {
        let (replays, outcomes) = (node.agent.metrics.traces.replays, TraceMetrics.Outcome.allCases)
        let before = outcomes.map { replays[$0.rawValue].value }
        @Sendable func outcome() -> TraceMetrics.Outcome? {
            zip(outcomes, before).first { replays[$0.rawValue].value > $1 }?.0
        }
        _ = try await node.agent.service.mount(MountRequest(reference: image.reference))
        _ = await Wait.eventually(.seconds(60)) { outcome() != nil }
        return try #require(outcome())
    }

    private func remove(from node: Node) async throws {
        #expect(try await node.agent.service.umount(UmountRequest(manifestDigest: image.manifest)).released)
        #expect(try await node.agent.service.collectGarbage(GarbageRequest(dryRun: false)).removed.count == 1)
    }

    /// Mounts the image until `isDone`. A lookup gives up on slow peers, and a loaded CPU makes them slow.
    private func mount(on node: Node, until isDone: (TraceMetrics.Outcome) -> Bool) async throws {
        let deadline = ContinuousClock.now + .seconds(90)
        while !isDone(try await mount(on: node)) {
            try #require(.now < deadline, "the peer's trace does not arrive")
            try await remove(from: node)
        }
    }

    private func read(_ runs: [Range<Int>], on node: Node) async {
        for range in runs.map(image.range) {
            let found = await off { [gate = node.fixture.gate, image] in
                gate.read(image.blob, range, within: .seconds(60))
            }
            #expect(found == .bytes(image.bytes(range)))
        }
    }

    private func stored(on node: Node) -> [Range<Int>]? {
        let path = "\(node.fixture.state)/agent/content/\(image.manifest.hex).trace"
        return try? AccessTrace(decoding: Array(TemporaryDirectory.text(of: path).utf8)).runs.map(\.chunks)
    }

    private func waitUntil(_ node: Node, offers runs: [Range<Int>]) async throws {
        let isOffered = await Wait.eventually(.seconds(60)) {
            stored(on: node) == runs && node.cluster.metadata.has(.learnedTrace, of: image.manifest)
        }
        try #require(isOffered, "\(stored(on: node) ?? [])")
    }

    private func learn(_ runs: [Range<Int>], on node: Node) async throws {
        let outcome = try await mount(on: node)
        #expect(outcome == .absent)
        await read(runs, on: node)
        try await waitUntil(node, offers: runs)
    }

    private func trace(_ runs: [Range<Int>], of manifest: Digest? = nil, chunks: Int? = nil) throws -> [UInt8] {
        try AccessTrace(
            image: manifest ?? image.manifest, blobs: [.init(digest: image.blob, chunks: chunks ?? image.chunkCount)],
            runs: runs.map { .init(blob: 0, chunks: $0) }, bytes: 1
        ).encoded()
    }

    /// Makes a node that has only the manifest answer requests for the learned trace with `document`.
    private func offer(on node: Node, _ document: @escaping @Sendable () -> [UInt8]) async throws {
        let reference = try Reference(image.reference)
        let manifest = try await node.agent.registry.imageManifest(reference, platform: .current)
        node.cluster.metadata.shareMetadata(
            of: image.manifest, key: ManifestKey(manifest: manifest.bytes), repository: reference.name
        ) {
            $0 == MetadataDocument.learnedTrace.rawValue ? try? File.sealed(name: "trace", document()) : nil
        }
        node.cluster.metadata.resolve(.learnedTrace, of: image.manifest, isHere: true)
    }

    private func metadata(on node: Node) -> SharedMetadata? {
        node.cluster.metadata.state.withLock { $0.shared[image.manifest] }
    }

    private func isServed(by node: Node, _ shared: SharedMetadata, as name: WireID? = nil) async throws -> Bool {
        let (asker, number) = (try TestAuthority.name("asker"), MetadataDocument.learnedTrace.rawValue)
        let request = PartRequest(
            part: name ?? shared.name(of: number, asker: asker, supplier: node.cluster.own), at: number, blob: shared.id
        )
        return if case .found = await node.cluster.responder.part(request, for: asker) { true } else { false }
    }

    @Test func aLaterNodeFetchesWhatTheFirstReadAndPassesItOnWithItsOwnReads() async throws {
        try await nodes.run(node: 0) { first in
            try await learn([20..<23, 3..<4, 9..<11], on: first)
            try await nodes.run(node: 1, without: [.hydration, .adaptiveReadAhead]) { second in
                try await mount(on: second) { $0 == .learned }
                #expect(second.fixture.gate.resident(image.blob) == 6)
                try await waitUntil(second, offers: [20..<23, 3..<4, 9..<11])
                await read([20..<23, 3..<4], on: second)
                #expect(second.fixture.gate.counts.fills == 6, "a chunk of the trace was not fetched")
                await read([30..<31], on: second)
                try await waitUntil(second, offers: [20..<23, 3..<4, 30..<31, 9..<11])
                let events = second.agent.metrics.events.events(after: 0).events
                #expect(events.contains { $0.kind == .traceReplayed && $0.detail.hasSuffix("learned trace") })

                try await remove(from: first)
                #expect(stored(on: first) == nil && metadata(on: first) == nil)
                #expect(first.agent.metrics.events.events(after: 0).events.contains { $0.kind == .traceRecorded })
                try await nodes.run(node: 2, without: [.hydration]) { third in
                    try await mount(on: third) { $0 == .learned }
                    #expect(third.fixture.gate.resident(image.blob) == 7)
                }
            }
        }
    }

    @Test func aRestartedAgentOffersItsTraceAndASecondMountExtendsIt() async throws {
        try await nodes.run(node: 0) { try await learn([7..<9, 1..<2], on: $0) }
        try await nodes.run(node: 0) { first in
            try await waitUntil(first, offers: [7..<9, 1..<2])
            try await nodes.run(node: 1, without: [.hydration, .adaptiveReadAhead]) { second in
                try await mount(on: second) { $0 == .learned }
                #expect(second.fixture.gate.resident(image.blob) == 3)
            }
            #expect(try await first.agent.service.umount(UmountRequest(manifestDigest: image.manifest)).released)
            let outcome = try await mount(on: first)
            #expect(outcome == .learned)
            await read([15..<16], on: first)
            try await waitUntil(first, offers: [15..<16, 7..<9, 1..<2])
        }
    }

    @Test func learningDoesNotHoldBackHydration() async throws {
        try await nodes.run(node: 0) {
            $0.hydrate.delay = .seconds(3600)
        } _: { node in
            try await learn([4..<5], on: node)
            var settings = node.settings
            settings.hydrate.enabled = false
            await node.agent.images.take(settings)
            (settings.hydrate.enabled, settings.hydrate.delay) = (true, .zero)
            await node.agent.images.take(settings)
            let (gate, blob, count) = (node.fixture.gate, image.blob, image.chunkCount)
            #expect(await off { gate.waitResident(blob, count) })
            #expect(stored(on: node) == [4..<5], "chunks that no reader read are in the trace")
        }
    }

    @Test func aPublishedTraceWins() async throws {
        try await nodes.run(node: 0) { first in
            let (reference, learned) = (try Reference(image.reference), try trace([0..<10]))
            _ = try await first.agent.registry.attach(
                try trace([20..<22]), artifactType: AccessTrace.mediaType, annotations: [:],
                to: try await first.agent.registry.resolve(reference), in: reference)
            try await offer(on: first) { learned }
            try await nodes.run(node: 1, without: [.hydration, .adaptiveReadAhead]) { second in
                let outcome = try await mount(on: second)
                #expect(outcome == .replayed)
                #expect(second.fixture.gate.resident(image.blob) == 2)
                await read([5..<6], on: second)
                await second.agent.images.opener.replayer.learner.finish(image.manifest)
                #expect(stored(on: second) == nil)
            }
        }
    }

    @Test func invalidTracesAreIgnored() async throws {
        let documents: [[UInt8]] = [
            Array("not a trace\n".utf8), Array(try trace([0..<4]).dropLast(3)), try trace([0..<4], of: image.blob),
            try trace([0..<1000], chunks: 1000),
            try trace([0..<4]) + Array(repeating: UInt8(ascii: "\n"), count: LearnedTrace.maxBytes),
        ]
        let offered = Monitor((document: [UInt8](), requests: 0))
        try await nodes.run(node: 0) { hostile in
            try await offer(on: hostile) {
                offered.update { offered in
                    offered.requests += 1
                    return offered.document
                }
            }
            try await nodes.run(node: 1, without: [.hydration, .adaptiveReadAhead]) { node in
                for document in documents {
                    offered.update { $0 = (document, 0) }
                    try await mount(on: node) { outcome in
                        #expect(outcome == .absent)
                        return offered.withLock { $0.requests > 0 }
                    }
                    #expect(node.fixture.gate.resident(image.blob) == 0 && stored(on: node) == nil)
                    await read([2..<3], on: node)
                    try await remove(from: node)
                }
            }
        }
    }

    @Test func aMisleadingTraceChangesNoByteAndItsOrderIsNotPassedOn() async throws {
        let backwards = (0..<image.chunkCount).reversed().map { $0..<$0 + 1 }
        try await nodes.run(node: 0) { hostile in
            let document = try trace(backwards)
            try await offer(on: hostile) { document }
            try await nodes.run(node: 1) { node in
                try await mount(on: node) { $0 == .learned }
                await read([0..<4], on: node)
                try await waitUntil(node, offers: [0..<4] + backwards.dropLast(4))
                #expect(node.fixture.gate.counts.fails == 0 && node.fixture.gate.counts.mismatches == 0)
            }
        }
    }

    @Test func aPeerThatDoesNotAnswerDelaysNeitherMountNorReads() async throws {
        let (released, release) = AsyncStream.makeStream(of: Void.self)
        defer { release.finish() }
        let silence = Task { for await _ in released {} }
        try await nodes.run(node: 0) { hostile in
            let reference = try Reference(image.reference)
            let manifest = try await hostile.agent.registry.imageManifest(reference, platform: .current)
            hostile.cluster.metadata.shareMetadata(
                of: image.manifest, key: ManifestKey(manifest: manifest.bytes), repository: reference.name
            ) { number in
                if number == MetadataDocument.learnedTrace.rawValue { await silence.value }
                return nil
            }
            hostile.cluster.metadata.resolve(.learnedTrace, of: image.manifest, isHere: true)
            try await nodes.run(node: 1) { node in
                _ = try await node.agent.service.mount(MountRequest(reference: image.reference))
                await read([6..<8], on: node)
                try await waitUntil(node, offers: [6..<8])
                release.finish()
            }
        }
    }

    @Test func onlyANodeWithTheManifestGetsTheTraceAndOnlyWhileTheImageIsHere() async throws {
        try await nodes.run(node: 0) { node in
            try await learn([1..<2], on: node)
            let shared = try #require(metadata(on: node))
            let number = MetadataDocument.learnedTrace.rawValue
            #expect(try await isServed(by: node, shared))
            #expect(try await !isServed(by: node, shared, as: WireID(shared.digest(of: number))))
            let overheard = shared.name(of: number, asker: try TestAuthority.name("other"), supplier: node.cluster.own)
            #expect(try await !isServed(by: node, shared, as: overheard))
            try await remove(from: node)
            #expect(try await !isServed(by: node, shared))
        }
    }

    @Test(arguments: [false, true])
    func readsOfABlobThatAnotherPrivateImageHasAreNotRecorded(isUnshared: Bool) async throws {
        let secret = try await TestImage.push(
            image.raw, to: "\(origin.host)/test/secret:1", compressed: false, chunkSize: image.chunkSize, bootstrap: 8,
            host: origin.host)
        let pattern = try #require(RepositoryPattern("\(origin.host)/test/secret"))
        try await nodes.run(node: 0) {
            if isUnshared { $0.cluster.unsharedImages = [pattern] } else { $0.cluster.keyedImages = [pattern] }
        } _: { node in
            try await learn([1..<2], on: node)
            _ = try await node.agent.service.mount(MountRequest(reference: secret.reference))
            await read([12..<14], on: node)
            await node.agent.images.opener.replayer.learner.finish(image.manifest)
            #expect(stored(on: node) == [1..<2])
        }
    }

    @Test(arguments: ["learn", "replay", "unshared"])
    func nothingIsRecordedOrRequestedWhenItIsOff(setting: String) async throws {
        let unshared = try #require(RepositoryPattern("\(origin.host)/test/app"))
        try await nodes.run(node: 0) { first in
            try await learn([10..<14], on: first)
            try await nodes.run(node: 1, without: [.hydration, .adaptiveReadAhead]) { settings in
                switch setting {
                case "learn": settings.trace.learn = false
                case "replay": settings.trace.replay = false
                default: settings.cluster.unsharedImages = [unshared]
                }
            } _: { second in
                if setting == "replay" {
                    _ = try await second.agent.service.mount(MountRequest(reference: image.reference))
                } else {
                    let outcome = try await mount(on: second)
                    #expect(outcome == .absent)
                }
                await read([2..<3], on: second)
                await second.agent.images.opener.replayer.learner.finish(image.manifest)
                #expect(second.fixture.gate.resident(image.blob) == 1 && stored(on: second) == nil)
            }
        }
    }

    @Test func aReloadStopsServingAtOnce() async throws {
        try await nodes.run(node: 0) { node in
            try await learn([1..<2], on: node)
            let shared = try #require(metadata(on: node))
            #expect(try await isServed(by: node, shared))
            var settings = node.settings
            settings.trace.learn = false
            await node.agent.images.take(settings)
            #expect(try await !isServed(by: node, shared))
        }
    }
}

@Suite struct MetadataRecordTests {
    @Test func aLearnedTraceLeavesTheRecordAsEarlierReleasesReadIt() throws {
        let parts = PartSet(documentsOf: SHA256.hash([1]), key: ManifestKey(manifest: [1]))
        let provider = MetadataProvider(parts, open: { _ in nil }, isComing: { _ in false })
        var shared = SharedMetadata(manifest: SHA256.hash([1]), provider: provider, seeksPeers: true)
        shared.present = [.index: .zero, .learnedTrace: .zero]
        #expect(shared.record.payload == [2, 4, 0b11_00_11_00])
        for document in MetadataDocument.allCases { shared.present[document] = .zero }
        #expect(try ContentRecord(payload: shared.record.payload).state == .partial)
        #expect(IndexDocument.number(of: .headers, at: 0) == 3)
        #expect(try #require(IndexDocument.number(of: .checkpoints, at: 511)) < MetadataDocument.learnedTrace.rawValue)
    }
}
