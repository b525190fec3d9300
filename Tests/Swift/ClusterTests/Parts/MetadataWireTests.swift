import AgentTelemetry
import Catalogue
import ChunkCore
import Concurrency
import Fetching
import Gossip
import Integrity
import LinuxSystem
import Logging
import PeerNetwork
import Settings
import Synchronization
import TestSupport
import Testing

@testable import Cluster

/// The IDs, names and responses are those of 0.4.0. Node `a` asks node `b`.
@Suite("Requests for metadata", .timeLimit(.minutes(1))) struct MetadataWireTests {
    private enum Response: Equatable {
        case found([UInt8])
        case absent
        case busy(Duration)
        case refused(PeerDenial)
    }

    private let manifest: Digest = SHA256.hash([1])
    private let key = ManifestKey(manifest: [3])
    private let blob = BlobKey(blob: SHA256.hash([4]), index: SHA256.hash([5]))
    private var digests: [Digest?] { [SHA256.hash([2]), blob.index, nil] }
    private let asker: NodeName
    private let node: ClusterNode
    private let publicIndex: PartRequest
    private let privateIndex: PartRequest
    private let config: PartRequest
    private let layerKeys: PartRequest
    private let layerHeaders: PartRequest

    init() throws {
        func request(_ number: Int, id: String, name: String) throws -> PartRequest {
            PartRequest(part: try #require(WireID(hex: name)), at: number, blob: try #require(WireID(hex: id)))
        }
        publicIndex = try request(
            1, id: "ad4f8a50288225203bb7d2e36089f07322b3d7ea50f11d98d74b968c2323cc50",
            name: "e77b9a9ae9e30b0dbdb6f510a264ef9de781501d7b6b92ae89eb059c5ab743db")
        privateIndex = try request(
            1, id: "7c9b173b34a4449f5c5b83221070ee238b9d6d9cc4d1e309b9192c35b2c2e1c7",
            name: "2a70fe0b7971faac368101f3e015985e7f17b6ef0abe8a7fc25ca196de210590")
        config = try request(
            0, id: "70aa1a3a22565b5d71d6a39a9c3515d9f1b50b6e6fd0fe4e2965686f102d4a2b",
            name: "aab07264651269a8b3f12cc53b1c503943c4edd9ebd9596120b98a4914589289")
        layerKeys = try request(
            65_537, id: "70aa1a3a22565b5d71d6a39a9c3515d9f1b50b6e6fd0fe4e2965686f102d4a2b",
            name: "a26b1accd3c2803644a8579a6a32e976e8329e9c8257f6d4473f3e2409c49680")
        layerHeaders = try request(
            3, id: "fcf6baa7131259aa140cd30211d7c364dd8d51bd160fea76d51c4bcd76c1ca2c",
            name: "58f7e7cd80f844e35ecca20d3c10d3cbe5f7a98ae9e962aaa0a76b97de1f2f5b")
        asker = try #require(NodeName("a"))
        node = try Self.makeNode(named: try #require(NodeName("b")))
    }

    @Test func requestsAreStable() throws {
        func native(_ key: ManifestKey?) -> PartRequest? {
            SharedImage(manifest, from: "r.test/a", keys: [blob], digests: digests, key: key, fileKeys: [:])?
                .part(blob.index, size: 1)?.request(asker: asker, supplier: node.own)
        }
        func document(_ number: Int, of name: Digest, _ key: ManifestKey) -> PartRequest {
            PartSet(documentsOf: name, key: key).part(number).request(asker: asker, supplier: node.own)
        }
        let layer = LayerKey(secret: manifest)
        #expect(native(nil) == publicIndex && native(key) == privateIndex)
        #expect(document(0, of: manifest, key) == config && document(65_537, of: manifest, key) == layerKeys)
        #expect(document(3, of: layer.name, layer.key) == layerHeaders)
    }

    @Test(arguments: [false, true])
    func aNativePartIsAbsentUntilItIsOffered(isPrivate: Bool) async throws {
        var request: PartRequest = isPrivate ? privateIndex : publicIndex
        await join(manifest, key: isPrivate ? key : nil)
        #expect(try await response(to: request) == .absent)
        #expect(try await response(to: request, wait: .milliseconds(1)) == .absent)
        offer(of: manifest)
        #expect(try await response(to: request) == .found([5]))
        request.at = nil
        #expect(try await response(to: request) == (isPrivate ? .absent : .found([5])))
    }

    @Test func imagesWithTheSameFirstBlobServeForEachOther() async throws {
        let other: Digest = SHA256.hash([6])
        for image in [manifest, other] { await join(image, key: nil) }
        offer(of: other)
        #expect(try await response(to: publicIndex, wait: .seconds(30)) == .found([5]))
        node.images.part(manifest, alone: [])
        #expect(try await response(to: publicIndex) == .found([5]))
        node.images.part(other, alone: [blob])
        #expect(try await response(to: publicIndex, wait: .seconds(30)) == .absent)
    }

    @Test func eachOfManyImagesWithTheSameFirstBlobServesItsOwnPart() async throws {
        let parts: [Digest] = (0..<200).map { SHA256.hash([9, $0]) }
        for (number, part) in parts.enumerated() {
            await node.images.join(part, from: "r.test/a", blobs: [blob], digests: [part], key: nil, isMounting: false)
            node.images.offer(part, of: part) { try File.sealed(name: "bootstrap", [UInt8(number)]) }
        }
        let request = PartRequest(part: WireID(parts[7]), at: 0, blob: publicIndex.blob)
        #expect(try await response(to: request) == .found([7]))
        for part in parts { node.images.part(part, alone: []) }
        #expect(node.partTable.entries.withLock { $0.isEmpty })
    }

    @Test(arguments: [false, true])
    func aWaitingRequestIsAnsweredWhenItsPartArrivesOrIsWithdrawn(arrives: Bool) async throws {
        let isHere = Atomic(false)
        await join(manifest, key: nil)
        node.metadata.shareMetadata(of: manifest, key: ManifestKey(manifest: [3]), repository: "r.test/a") { _ in
            isHere.load(ordering: .acquiring) ? try? File.sealed(name: "config", [1]) : nil
        }
        node.metadata.expect([.config], of: manifest)
        async let part: Response = response(to: publicIndex, wait: .seconds(30))
        async let document: Response = response(to: config, wait: .seconds(30))
        let room: WaitingRoom = node.partTable.waiting
        try #require(await Wait.eventually(.seconds(20)) { room.waiting.withLock { $0.count } == 2 })
        if arrives {
            offer(of: manifest)
            isHere.store(true, ordering: .releasing)
            node.metadata.resolve(.config, of: manifest, isHere: true)
        } else {
            node.images.part(manifest, alone: [blob])
        }
        #expect(await Wait.eventually(.seconds(20)) { room.waiting.withLock { $0.count } == 0 })
        #expect(try await [part, document] == (arrives ? [.found([5]), .found([1])] : [.absent, .absent]))
    }

    @Test func onlyARequestThatWaitsLearnsThatADocumentIsComing() async throws {
        node.metadata.shareMetadata(of: manifest, key: ManifestKey(manifest: [3]), repository: "r.test/a") { _ in nil }
        #expect(try await response(to: config, wait: .seconds(30)) == .absent)
        node.metadata.expect([.config], of: manifest)
        #expect(try await response(to: config) == .absent)
        #expect(try await response(to: config, wait: .milliseconds(1)) == .busy(.zero))
        node.metadata.resolve(.config, of: manifest, isHere: false)
        #expect(try await response(to: config, wait: .seconds(30)) == .absent)
    }

    @Test func documentsAreServedWholeUnlessTheyAreEmptyOrTheNodeLeaves() async throws {
        node.metadata.shareMetadata(of: manifest, key: ManifestKey(manifest: [3]), repository: "r.test/a") {
            try? File.sealed(name: "document", $0 == 0 ? [] : [1, 2])
        }
        node.metadata.shareMetadata(ofLayer: LayerKey(secret: manifest)) { try? File.sealed(name: "part", [UInt8($0)]) }
        #expect(try await response(to: config) == .absent)
        #expect(try await response(to: layerKeys) == .found([1, 2]))
        #expect(try await response(to: layerHeaders) == .found([3]))
        node.stopServing()
        #expect(try await response(to: layerKeys) == .refused(.leaving))
    }

    @Test func sharingMetadataLeavesTheRecordsToItsOwners() async throws {
        await join(manifest, key: nil)
        node.metadata.shareMetadata(of: manifest, key: ManifestKey(manifest: [3]), repository: "r.test/a") { _ in nil }
        node.metadata.resolve(.config, of: manifest, isHere: true)
        let ids: [WireID] = [publicIndex.blob, config.blob]
        node.partTable.publish(ids)
        #expect(node.partTable.publishChanges().isEmpty)
        #expect(ids.map { node.view.snapshot.index.record(of: node.own, about: $0)?.state } == [.registered, .partial])
    }

    private func join(_ image: Digest, key: ManifestKey?) async {
        await node.images.join(image, from: "r.test/a", blobs: [blob], digests: digests, key: key, isMounting: false)
    }

    private func offer(of image: Digest) {
        node.images.offer(blob.index, of: image) { try File.sealed(name: "index", [5]) }
    }

    private func response(to request: PartRequest, wait: Duration = .zero) async throws -> Response {
        var request: PartRequest = request
        request.wait = wait
        return switch await node.responder.part(request, for: asker) {
        case .found(let all, _, _):
            .found(try all.flatMap { try $0.file.bytes(at: $0.range.lowerBound, count: $0.range.count) })
        case .absent: .absent
        case .busy(let pause, _): .busy(pause)
        case .refused(let reason): .refused(reason)
        }
    }

    /// A node without a certificate, which opens no socket.
    private static func makeNode(named name: NodeName) throws -> ClusterNode {
        let logger = Logger(label: "test") { _ in SwiftLogNoOpLogHandler() }
        let metrics = AgentMetrics()
        var settings: AgentSettings.Cluster = AgentSettings.defaults.cluster
        (settings.caFile, settings.certFile, settings.keyFile) = ("", "", "")
        settings.trustDomain = "test"
        let gate = try GateClient(
            path: "", isAbsent: true, arena: try Arena(slotSize: 4096, slotCount: 1), fetchQueue: FetchEventQueue(),
            logger: logger)
        return try ClusterNode(
            ClusterNode.Dependencies(
                settings: settings, fetchQueue: FetchEventQueue(), gate: gate, metrics: metrics,
                clusterMetrics: ClusterMetrics(metrics.registry), logger: logger,
                disk: try WorkQueue("test", threads: 1), spans: SpanRecorder()),
            advertise: try #require(PeerAddress("127.0.0.1:1")), enrolledName: name)
    }
}
