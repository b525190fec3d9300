import Catalogue
import ChunkCore
import Gossip
import Integrity
import LinuxSystem
import Logging
import OCISpec
import PeerNetwork
import PeerTestSupport
import RegistryClient
import Synchronization
import Telemetry
import TestSupport
import Testing

@testable import AgentTelemetry
@testable import Cluster
@testable import Downloads
@testable import Fetching
@testable import ImageState
@testable import Images
@testable import LayerPulls
@testable import Prefetching
@testable import PullTestSupport

@Suite("Metadata of images among peers", .timeLimit(.minutes(3))) struct MetadataPeerTests {
    private let directory: TemporaryDirectory
    private let registry: IndexRegistry
    private let image: Reference

    init() throws {
        directory = try TemporaryDirectory(prefix: "chunkd-metadata")
        registry = try IndexRegistry()
        image = try Reference(try registry.addImage("app", layers: 2))
    }

    /// Nodes of one cluster that see each other.
    private func with(_ count: Int, _ body: ([PullRig]) async throws -> Void) async throws {
        let authority: TestAuthority = try await TestAuthority.make()
        let ports: [UInt16] = try (0..<count).map { _ in try Ports.free() }
        var rigs: [PullRig] = []
        var result: Result<Void, any Error> = .success(())
        do {
            for (number, port) in ports.enumerated() {
                rigs.append(
                    try await PullRig(
                        registry.host, directory: directory.path + "/\(number)", credential: nil,
                        try await authority.files("node-\(number)"), authority.trustDomain, port: port, seed: ports[0]))
            }
            let nodes: [PullRig] = rigs
            let areTogether: Bool = await Wait.eventually(.seconds(30)) {
                nodes.allSatisfy { $0.cluster.view.state.withLock { $0.membership.counts.alive } == count }
            }
            try #require(areTogether, "the nodes do not find each other")
            try await body(nodes)
        } catch { result = .failure(error) }
        for rig in rigs { try await rig.stop() }
        try result.get()
    }

    private typealias Loaders = (manifests: ManifestLoader, indexes: LazyIndexLoader, traces: TraceFinder)

    private func loader(_ node: PullRig) throws -> Loaders {
        let own: ClusterNode.Dependencies = node.cluster.dependencies
        let path: String = "\(directory.path)/\(node.cluster.own)"
        let content: ContentStore = try ContentStore(directory: path)
        let dependencies: ImageDependencies = ImageDependencies(
            registry: node.registry, gate: own.gate, fetchQueue: own.fetchQueue,
            catalogue: try Catalogue(path: path + "/catalogue.sqlite"), content: content, disk: own.disk,
            metrics: node.metrics, logger: own.logger, cluster: node.cluster)
        let sources: IndexSources = IndexSources(dependencies)
        let manifests: ManifestLoader = ManifestLoader(dependencies: dependencies, exchange: sources.exchange)
        let layers: KnownLayers = KnownLayers(gate: own.gate, content: content, disk: own.disk)
        return (
            manifests, LazyIndexLoader(node: dependencies, sources: sources, loader: manifests, layers: layers),
            TraceFinder(dependencies: dependencies, exchange: sources.exchange, lookups: sources.lookups)
        )
    }

    @Test func aRefusedLookupIsNotTakenForAMissingIndex() async throws {
        try await with(1) { nodes in
            let loader: Loaders = try self.loader(nodes[0])
            let manifest: ResolvedManifest = try await loader.manifests.fetchManifest(image)
            try registry.set([.throttlesReferrers])
            _ = await loader.indexes.indexed(manifest)
            #expect(
                nodes[0].metrics.indexLookups["none"].value == 0 && nodes[0].metrics.indexLookups["refused"].value == 1)
            try registry.set([])
            _ = await loader.indexes.indexed(manifest)
            #expect(nodes[0].metrics.indexLookups["none"].value == 1)
        }
    }

    @Test func aPeerAnswersForARegistryThatRefusesItsListing() async throws {
        try await with(2) { nodes in
            let loaders: [Loaders] = try nodes.map { try self.loader($0) }
            #expect(try await loaders[0].traces.trace(of: try await loaders[0].manifests.fetchManifest(image)) == nil)
            try registry.set([.throttlesReferrers])
            try registry.takeRequests()
            let manifest: ResolvedManifest = try await loaders[1].manifests.fetchManifest(image)
            #expect(try registry.takeRequests() == ["GET /v2/app/manifests/1 200"])
            _ = await loaders[1].indexes.indexed(manifest)
            #expect(try await loaders[1].traces.trace(of: manifest) == nil)
            #expect(try registry.takeRequests().count == 1)

            // What one repository has says nothing of another.
            let other: ResolvedManifest = try await loaders[1].manifests.fetchManifest(
                try Reference(try registry.addImage("other", layers: 2)))
            #expect(other.digest == manifest.digest)
            await #expect(throws: RegistryError.self) { try await loaders[1].traces.trace(of: other) }
        }
    }

    @Test func aWrongConfigFromAPeerIsReplacedByTheRegistrys() async throws {
        try await with(2) { nodes in
            let found = try await nodes[0].registry.imageManifest(image, platform: .current)
            nodes[0].cluster.metadata.shareMetadata(
                of: found.descriptor.digest, key: ManifestKey(manifest: found.bytes), repository: image.name
            ) {
                _ in
                try? File.sealed(name: "lie", Array("{}".utf8))
            }
            await nodes[0].cluster.metadata.seekMetadata(.config, of: found.descriptor.digest, isFirst: true)
            try registry.takeRequests()
            #expect(try await self.loader(nodes[1]).manifests.fetchManifest(image).missingLayers.count == 2)
            #expect(try registry.takeRequests().count == 2)
            #expect(
                nodes[1].cluster.metadata.state.withLock { $0.shared.values.first?.avoided } == [nodes[0].cluster.own])
        }
    }

    @Test func theMetadataOfAnImageThatNeverArrivesExpires() async throws {
        try await with(1) { nodes in
            let metadata: MetadataSharing = nodes[0].cluster.metadata
            let digests: [Digest] = [[1], [2]].map { SHA256.hash($0 as [UInt8]) }
            for digest in digests {
                metadata.shareMetadata(of: digest, key: ManifestKey(manifest: [1]), repository: image.name) { _ in nil }
                metadata.resolve(.config, of: digest, isHere: true)
                metadata.resolve(.trace, of: digest, isHere: true, validFor: .seconds(100))
            }
            metadata.keep(digests[0])
            let now: Duration = nodes[0].cluster.view.now
            metadata.expire(at: now + .seconds(101))
            #expect(digests.allSatisfy { metadata.has(.config, of: $0) && !metadata.has(.trace, of: $0) })
            metadata.expire(at: now + .seconds(601))
            #expect(digests.map { metadata.has(.config, of: $0) } == [true, false])
            #expect(metadata.state.withLock { [$0.shared.count, $0.expiries.count] } == [1, 0])
            #expect(nodes[0].cluster.partTable.entries.withLock { $0.count } == 1)
        }
    }

    @Test func onlyANodeWithTheManifestCanRequestMetadataAndOnlyWhileTheImageIsHere() async throws {
        try await with(1) { nodes in
            let (supplier, loader): (ClusterNode, Loaders) = (nodes[0].cluster, try self.loader(nodes[0]))
            let manifest: ResolvedManifest = try await loader.manifests.fetchManifest(image)
            let (asker, other): (NodeName, NodeName) = (try TestAuthority.name("a"), try TestAuthority.name("b"))
            let shared: SharedMetadata = try #require(supplier.metadata.state.withLock { $0.shared[manifest.digest] })
            func isServed(_ name: WireID, to peer: NodeName) async -> Bool {
                let request: PartRequest = PartRequest(part: name, at: 0, blob: shared.id)
                return if case .found = await supplier.responder.part(request, for: peer) { true } else { false }
            }
            let name: WireID = shared.name(of: 0, asker: asker, supplier: supplier.own)
            #expect(await isServed(name, to: asker))
            #expect(await !isServed(name, to: other), "a name is for one asker")
            #expect(await !isServed(WireID(shared.digest(of: 0)), to: asker), "the manifest's digest is no secret")
            supplier.images.part(manifest.digest, alone: [])
            #expect(await !isServed(name, to: asker))
            withExtendedLifetime(loader) {}
        }
    }
}
