import Catalogue
import ChunkCore
import FetchScheduling
import Fetching
import Glibc
import Gossip
import Integrity
import LinuxSystem
import Logging
import OCISpec
import PeerNetwork
import RegistryClient
import Synchronization
import TestSupport
import Testing

@testable import Cluster
@testable import Downloads
@testable import Images
@testable import LayerPulls
@testable import Mirror
@testable import PullTestSupport

@Suite("What peers may request", .serialized, .timeLimit(.minutes(3))) struct PartProviderTests {
    enum Kind: CaseIterable {
        case cachedLayer, layerSpool, keptLayer, keptInIndex, fileDownload, storedFile
        case nativeParts, documents
    }

    /// A real provider that has all parts of private content.
    private struct Fixture {
        let expected: [[UInt8]]
        /// The record that the owner of metadata announces. Nil for other parts.
        var ownersRecord: ContentRecord.State?
        /// Takes the content away, as its owner would.
        let discard: () async throws -> Void
    }

    private let key = ManifestKey(manifest: [3])

    /// These are the IDs and names of 0.3.0.
    @Test func wireIDsAreStable() throws {
        let manifest = SHA256.hash([1])
        let layer = Descriptor(mediaType: "", digest: SHA256.hash([2]), size: LayerPieces.size + 1)
        let asker = try #require(NodeName("a"))
        let supplier = try #require(NodeName("b"))
        func names(_ key: ManifestKey?) -> [String] {
            let part: PeerPart = PartSet(file: layer.digest, size: layer.size, key: key).part(1)
            let request: PartRequest = part.request(asker: asker, supplier: supplier)
            return [request.blob.hex, request.part.hex]
        }
        let plain: [String] = [
            "0488de6e9bf1897e697cbd188a5931dfda03d82dd81aa3b048c0ac407fcc7dc5",
            "648cd419c9490dbce7bd62e59d6154ae0413858780853bbe7bdedcd5f301711e",
        ]
        let keyed: [String] = [
            "32d170c25fb7a8c57ed292d489d93c910f70544e565a384240f01feac8e45ec1",
            "28acf314aa0af4a025c39b2fee73c97cefc071367f2c8db1dd8b667035094250",
        ]
        #expect(names(nil) == plain)
        #expect(names(key) == keyed)
        let layerKey = LayerKey(secret: manifest)
        let byKey: PeerPart = PartSet(layer, key: layerKey).part(1)
        #expect(byKey.id == WireID.layers(layerKey.name, key: layerKey.key))
        #expect(byKey.digest == WireID.piece(1, of: layer.digest) && byKey.size == 1 && byKey.tree == nil)
        let file = FileContent(digest: layer.digest, size: 1 << 30)
        let part: PeerPart = SharedFile(file, key: key).parts.part(17)
        #expect(part.id == WireID.layers(file.layerID, key: key) && part.tree == 1)
    }

    @Test(arguments: Kind.allCases)
    func aProviderConforms(_ kind: Kind) async throws {
        let login = RegistryCredential.password(username: "u", password: "p")
        let registry = try RegistryFixture.start(auth: .password)
        let image = try await PushedImage.push(to: registry, "app", layers: [5 << 20], credential: login)
        try await PullCluster().with(1, registry, credential: login) { nodes in
            await nodes[0].holdAnnouncements()
            let mirror = try await MirrorRig(
                registry.host, directory: nodes[0].directory + "/mirror", on: nodes[0])
            do { try await check(try await fixture(kind, image, nodes[0], mirror), on: nodes[0].cluster) } catch {
                Issue.record(error)
            }
            try await mirror.stop()
        }
    }

    @Test func providersOfOneIDServeInOrderAndLeaveSeparately() async throws {
        let file = SharedFile(FileContent(digest: SHA256.hash([1]), size: 1), key: nil)
        let all: [FakeFileProvider] = try zip([1, 2, 3, 4], [.queued, .verified, .released, .stored]).map {
            try FakeFileProvider(file, [$0], state: $1)
        }
        try await PullCluster().with(1, try RegistryFixture.start()) { nodes in
            let node: ClusterNode = nodes[0].cluster
            let request: PartRequest = file.parts.part(0).request(asker: node.own, supplier: node.own)
            for provider in all + all { node.partTable.add(provider) }
            #expect(node.partTable.providers.count == 3, "the stored copy replaces the released download")
            for number in [3, 1, 0] {
                let found: Digest? = try await served(request, to: node.own, by: node)
                #expect(found == SHA256.hash([UInt8(number + 1)]))
                node.partTable.remove(file.parts.id, of: all[number])
            }
            #expect(node.partTable.entries.withLock { $0.isEmpty })
        }
    }

    private func served(_ request: PartRequest, to peer: NodeName, by node: ClusterNode) async throws -> Digest? {
        guard case .found(let found, _, let ended) = await node.responder.part(request, for: peer) else { return nil }
        defer { ended(true) }
        return SHA256.hash(try found[0].file.bytes(at: found[0].range.lowerBound, count: found[0].range.count))
    }

    private func check(_ fixture: Fixture, on node: ClusterNode) async throws {
        let table: PartTable = node.partTable
        let isMetadata: Bool = fixture.ownersRecord != nil
        let provider = try #require(table.allProviders.first { $0.parts.kind.isMetadata == isMetadata })
        let parts: PartSet = provider.parts
        let count: Int = fixture.expected.count
        let whole: ContentRecord.State = fixture.ownersRecord ?? .complete
        let asker = try #require(NodeName("asker"))
        let stranger = try #require(NodeName("stranger"))
        func announced() -> ContentRecord.State? {
            _ = table.publishChanges()
            if isMetadata { return node.view.snapshot.index.record(of: node.own, about: parts.id)?.state }
            return table.entries.withLock { $0[parts.id]?.announced.state }
        }
        try #require((isMetadata || parts.count == count) && parts.key != nil)
        #expect(announced() == whole)
        let requests: [PartRequest] = (0..<count).map { parts.part($0).request(asker: asker, supplier: node.own) }
        for (number, right) in requests.enumerated() {
            let bare = PartRequest(part: WireID(parts.part(number).digest), at: number, blob: parts.id)
            let positions: [Int?] = [nil, -1, 1 - number, count]
            for wrong in [bare] + positions.map({ PartRequest(part: right.part, at: $0, blob: parts.id) }) {
                #expect(try await served(wrong, to: asker, by: node) == nil)
            }
            #expect(try await served(right, to: stranger, by: node) == nil)
            // A complaint without access has no effect.
            await table.check(PeerComplaint(chunk: right.part, blob: parts.id, at: number), from: stranger)
            #expect(try await served(right, to: asker, by: node) == SHA256.hash(fixture.expected[number]))
        }
        // The rig has no fetch engine, which the verification of stored chunks needs.
        if !(provider is StoredFileProvider) {
            await table.check(PeerComplaint(chunk: requests[1].part, blob: parts.id, at: 1), from: asker)
            let isServed: Bool = try await served(requests[1], to: asker, by: node) != nil
            #expect(isServed == (announced() == whole), "a withdrawn part is not announced")
        }
        try await fixture.discard()
        #expect(announced() == nil || !isMetadata && announced() == .registered)
        for request in requests { #expect(try await served(request, to: asker, by: node) == nil) }
    }

    private func fixture(_ kind: Kind, _ image: PushedImage, _ node: PullRig, _ mirror: MirrorRig) async throws
        -> Fixture
    {
        let bytes: [UInt8] = image.blobs[1]
        let pieces: [[UInt8]] = [Array(bytes[..<(4 << 20)]), Array(bytes[(4 << 20)...])]
        let file = SharedFile(FileContent(digest: SHA256.hash(bytes), size: UInt64(bytes.count)), key: key)
        switch kind {
        case .cachedLayer:
            try await mirror.pull(image, authorization: MirrorRig.good)
            let id: WireID = PartSet(image.descriptor(1), key: image.sampledKey(of: 1)).id
            let table: PartTable = node.cluster.partTable
            for other in table.providers where other.parts.id != id || other.owner !== mirror.cache {
                table.remove(other.parts.id, of: other.owner)
            }
            return Fixture(expected: pieces) {
                _ = await mirror.endpoint.shrinkCache(by: .max, unusedFor: .zero)
            }
        case .layerSpool:
            let pull: LayerSpool = node.share(image, in: try File.memory(name: "spool"))
            let download = pull.download(from: pull.source)
            node.cluster.partTable.add(pull)
            for number in pieces.indices { _ = try await download.bytes(of: number) }
            download.confirm()
            pull.end()
            return Fixture(expected: pieces) { node.cluster.partTable.remove(pull.parts.id, of: pull) }
        case .keptLayer, .keptInIndex:
            let kept: ContainerdBlobs = try await keep(bytes, on: node, inIndex: kind == .keptInIndex)
            // An unreadable list is not an empty one.
            unlink(node.directory + "/list")
            try #require(mknod(node.directory + "/list", S_IFSOCK | 0o600, 0) == 0)
            kept.scan()
            return Fixture(expected: pieces) {
                unlink(node.directory + "/list")
                kept.scan()
            }
        case .fileDownload:
            let download: FilePieces = node.files.pieces(
                of: file, from: node.puller.source(image.repository, for: nil, peers: nil))
            await node.cluster.partTable.join([download])
            for number in pieces.indices { _ = await download.read(number, mayFetch: true, wait: .seconds(60)) }
            return Fixture(expected: pieces) { download.release() }
        case .storedFile:
            let cluster: ClusterNode = node.cluster
            let blob = BlobKey(blob: file.layer, index: file.layer)
            let id = WireID(file.layer)
            let index = try ChunkIndex(chunks: (1...5).map { (end: UInt64($0) << 20, digest: file.layer) })
            var swarm = Swarm(id: id, key: key, layout: BlobLayout(raw: index))
            swarm.file = try File.sealed(name: "stored", bytes)
            for chunk in 0..<5 { swarm.setResident(chunk) }
            cluster.blobs.table.withLock { [swarm] table in
                table.swarms[blob] = swarm
                table.byID[id] = blob
            }
            let complaints = ChunkComplaints(
                view: cluster.view, blobs: cluster.blobs, fetchQueue: cluster.dependencies.fetchQueue,
                gate: cluster.dependencies.gate)
            cluster.partTable.add(
                StoredFileProvider(file: file, blob: id, blobs: cluster.blobs, complaints: complaints))
            return Fixture(expected: pieces) { cluster.blobs.table.withLock { $0.swarms[blob] = nil } }
        case .nativeParts:
            let images: ImageSharing = node.cluster.images
            let blob = BlobKey(blob: file.layer, index: file.layer)
            let parts: [[UInt8]] = [[1], [2, 3]]
            await images.join(
                image.manifest, from: image.repository.name, blobs: [blob], digests: parts.map { SHA256.hash($0) },
                key: key, isMounting: false)
            for part in parts {
                images.offer(SHA256.hash(part), of: image.manifest) { try File.sealed(name: "part", part) }
            }
            return Fixture(expected: parts, ownersRecord: .registered) { images.part(image.manifest, alone: [blob]) }
        case .documents:
            let metadata: MetadataSharing = node.cluster.metadata
            let documents: [[UInt8]] = [[1], [2, 3]]
            metadata.shareMetadata(
                of: image.manifest, key: ManifestKey(manifest: image.document), repository: image.repository.name
            ) {
                documents.indices.contains($0) ? try? File.sealed(name: "document", documents[$0]) : nil
            }
            for document in [MetadataDocument.config, .index] {
                metadata.resolve(document, of: image.manifest, isHere: true)
            }
            return Fixture(expected: documents, ownersRecord: .partial) { metadata.withdraw(image.manifest) }
        }
    }

    /// Writes an image with this layer as containerd would, and shares it. Its list comes after the start.
    private func keep(_ layer: [UInt8], on node: PullRig, inIndex: Bool) async throws -> ContainerdBlobs {
        func store(_ bytes: [UInt8], as type: String) throws -> Descriptor {
            let digest = SHA256.hash(bytes)
            try Directory.replaceFile("\(node.directory)/\(digest.hex)", bytes)
            return Descriptor(mediaType: type, digest: digest, size: UInt64(bytes.count))
        }
        let blob: Descriptor = try store(layer, as: MediaTypes.ociLayerTar)
        let config = #"{"os":"linux","architecture":"amd64","rootfs":{"type":"layers","diff_ids":["\#(blob.digest)"]}}"#
        let manifest = Manifest(config: try store(Array(config.utf8), as: MediaTypes.ociConfig), layers: [blob])
        let own: Descriptor = try store(try OCIJSON.encode(manifest), as: MediaTypes.ociManifest)
        let absent = Descriptor(mediaType: MediaTypes.ociManifest, digest: SHA256.hash([1]), size: 1)
        let index = try store(try OCIJSON.encode(ImageIndex(manifests: [absent, own])), as: MediaTypes.ociIndex)
        let digest: Digest = inIndex ? index.digest : own.digest
        let kept = ContainerdBlobs(
            list: node.directory + "/list", directory: node.directory, cluster: node.cluster, policy: SharingPolicy(),
            work: node.puller.work, logger: node.cluster.view.logger)
        async let restored: Void = kept.restore(awaitingList: .seconds(60))
        // A scan that does not wait would be over by then.
        try await Task.sleep(for: .milliseconds(100))
        try Directory.replaceFile(node.directory + "/list", Array("registry.example/app \(digest)\n".utf8))
        await restored
        return kept
    }
}
