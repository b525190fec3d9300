import Catalogue
import ChunkCore
import ControlAPI
import FetchScheduling
import Fetching
import Glibc
import Gossip
import Integrity
import LinuxSystem
import OCISpec
import PeerNetwork
import PeerTestSupport
import RegistryClient
import Synchronization
import TestSupport
import Testing

@testable import Agent
@testable import Cluster
@testable import ImageState
@testable import Images
@testable import PullTestSupport
@testable import AgentTestSupport

/// Digests are no secrets: docs/operate/security.md, "Names and content".
@Suite("Images that name the data of others", .timeLimit(.minutes(2))) struct ForgedImageTests {
    private let fixture: AgentFixture
    private let raw: [UInt8]

    init() throws {
        fixture = try AgentFixture()
        var random = SeededGenerator(seed: 5)
        raw = random.bytes(1 << 19)
    }

    private func failure(of step: () async throws -> Void) async -> String {
        do { try await step() } catch { return "\(error)" }
        return "no error"
    }

    private func push(_ layer: [UInt8], to name: String, diffID: Digest) async throws -> ResolvedManifest {
        let repository = try await PushedImage.push(to: fixture.registry, name, layers: [layer]).repository
        let config = Array(#"{"rootfs":{"type":"layers","diff_ids":["\#(diffID)"]}}"#.utf8)
        func descriptor(_ type: String, _ bytes: [UInt8]) -> Descriptor {
            Descriptor(mediaType: type, digest: SHA256.hash(bytes), size: UInt64(bytes.count))
        }
        let bytes = try OCIJSON.encode(
            Manifest(
                config: descriptor(MediaTypes.ociConfig, config), layers: [descriptor(MediaTypes.ociLayerTar, layer)]))
        return try ResolvedManifest(
            digest: SHA256.hash(bytes), bytes: bytes, origins: [.init(reference: repository, provenAt: 1)],
            config: config)
    }

    /// Replaces the registry's copy of `raw` with zeros.
    private func damage(_ registry: RegistryFixture) throws {
        let path = try #require(try registry.largestBlob())
        for size in [0, raw.count] { try Command.run("truncate", "--size=\(size)", path) }
    }

    @Test func aPullMustProveItsLayers() async throws {
        let honest = try await push(raw, to: "honest", diffID: SHA256.hash(raw))
        let forged = try await push(raw.dropLast() + [~raw[raw.count - 1]], to: "forged", diffID: SHA256.hash(raw))
        try await fixture.run { (agent: AgentRuntime) async throws in
            // The fake gate takes no OCI image, so this fails after its proof.
            let passed = await failure { try await agent.images.opener.mount(pulled: honest, name: "honest") }
            #expect(passed.contains("no ordinary images here"))
            let error = await failure { try await agent.images.opener.mount(pulled: forged, name: "forged") }
            #expect(error.contains("does not have the diff ID"))
        }
    }

    @Test func aProofThatHangsLeavesTheImageToOtherTenants() async throws {
        let honest = try await push(raw, to: "honest", diffID: SHA256.hash(raw))
        let port: UInt16 = try Ports.free()
        let silent: File = try LoopbackListener.listen(port)
        guard case .oci(_, let config) = honest.content else { throw AgentError(.image, "not an OCI image") }
        let slow = try ResolvedManifest(
            digest: honest.digest, bytes: honest.bytes,
            origins: [.init(reference: try Reference("127.0.0.1:\(port)/slow"), provenAt: 1)], config: config)
        try await fixture.run(others: ["127.0.0.1:\(port)"]) { (agent: AgentRuntime) async throws in
            let pull = Task { try await agent.images.opener.mount(pulled: slow, name: "slow") }
            let isAsked: Bool = await Wait.eventually(.seconds(60)) {
                var request = pollfd(fd: silent.descriptor, events: Int16(POLLIN), revents: 0)
                return poll(&request, 1, 0) == 1
            }
            #expect(isAsked)
            #expect(await agent.images.locks.isBusy(honest.digest) == false)
            pull.cancel()
            _ = await pull.result
        }
    }

    @Test func aStoredChunkIndexIsNotGivenToAnotherBlob() async throws {
        let host = fixture.host
        let honest = try await TestImage.push(raw, to: "\(host)/honest:1", compressed: false, host: host)
        let forged = try await TestImage.push(raw, to: "\(host)/forged:1", compressed: true, host: host)
        try await fixture.run { (agent: AgentRuntime) async throws in
            _ = try await agent.service.mount(MountRequest(reference: honest.reference))
            let index = try await agent.images.resolver.resolve(honest.reference, for: nil).manifest.keys[0].index
            let links = fixture.registry.dataDirectory + "/docker/registry/v2/repositories/forged/_layers/sha256/"
            try Command.run("rm", "-r", links + index.hex)
            let error = await failure { _ = try await agent.service.mount(MountRequest(reference: forged.reference)) }
            #expect(error.contains(index.hex))
        }
    }

    @Test func aVolumesRegistryMustServeTheDataItself() async throws {
        let tenant = try RegistryFixture.start()
        defer { tenant.stop() }
        var references: [String] = []
        for host in [fixture.host, tenant.host] {
            references.append(try await TestImage.push(raw, to: "\(host)/a:1", compressed: false, host: host).reference)
        }
        try damage(tenant)
        try await fixture.run(others: [tenant.host]) { (agent: AgentRuntime) async throws in
            _ = try await agent.service.mountVolume(VolumeRequest(reference: references[0])) { _ in }
            let error = await failure {
                _ = try await agent.service.mountVolume(VolumeRequest(reference: references[1])) { _ in }
            }
            #expect(error.contains("does not match the image"))
            let requester = try Requester.pod(VolumeRequest(reference: references[1]))
            let unproven = try await agent.images.resolver.resolve(references[1], for: requester).manifest
            let refusal = await failure { _ = try await agent.images.opener.open(unproven, name: nil, mount: true) }
            #expect(refusal.contains("was not checked"))
        }
    }
}

@Suite("Peers without the right to an image or a name", .timeLimit(.minutes(2))) struct ForgedPeerTests {
    private let manifest: [UInt8] = Array("manifest".utf8)

    private func withNode(_ body: (ClusterNode) async throws -> Void) async throws {
        let (rigs, registry) = (try PullCluster(), try RegistryFixture.start())
        defer { registry.stop() }
        try await rigs.with(1, registry) { try await body($0[0].cluster) }
    }

    @Test(arguments: [false, true]) func onlyAPublicImageIsSharedWithoutAKey(isPublic: Bool) async {
        let policy = SharingPolicy(
            keyedImages: ["r.example/keyed"].compactMap { RepositoryPattern($0) },
            unshared: ["r.example/unshared"].compactMap { RepositoryPattern($0) })
        func sharing(_ name: String) async -> SharingPolicy.Sharing? {
            await policy.sharing(of: "r.example/" + name, manifest: manifest) { isPublic }
        }
        let key = ManifestKey(manifest: manifest)
        #expect(await sharing("unshared") == nil)
        #expect(await sharing("keyed")?.reportKey == key)
        #expect(await sharing("unlisted")?.reportKey == (isPublic ? nil : key))
    }

    @Test func theResidencyOfAPrivateBlobNeedsAProof() async throws {
        let (chunk, key) = (SHA256.hash([0]), ManifestKey(manifest: manifest))
        let blob = BlobKey(blob: SHA256.hash([1]), index: SHA256.hash([2]))
        let id = WireID.blob(blob.blob, index: blob.index, key: key)
        let layout = BlobLayout(raw: try ChunkIndex(chunks: [(end: 4096, digest: chunk)]))
        let (asker, other) = (try TestAuthority.name("a"), try TestAuthority.name("b"))
        try await withNode { node in
            node.blobs.table.withLock { $0.share(blob, as: id, key: key, layout: layout) }
            let proof = WireID.name(of: chunk, key: key, asker: asker, supplier: node.own)
            #expect(await node.responder.residency(blob: id, proof: proof, for: asker)?.chunkCount == 1)
            #expect(await node.responder.residency(blob: id, proof: proof, for: other) == nil)
            #expect(await node.responder.residency(blob: id, proof: WireID(chunk), for: asker) == nil)
        }
    }

    @Test func aNodeCannotSignTheRecordOfAnother() async throws {
        let authority = try await TestAuthority.make()
        let signer = RecordSigner(try await authority.store("a"))
        let store = try await authority.store("b")
        try await withNode { node in
            let gossip = GossipShell(node.view, client: node.client, store: store)
            for name in ["a", "victim"] {
                let record = try #require(
                    NodeRecord(name: try TestAuthority.name(name), boot: 1, incarnation: 1, address: "127.0.0.1:1"))
                let bytes = try GossipCodec.encode(GossipFrame(items: [.record(try signer.signed(record))]))
                let frame = gossip.verified(bytes, from: try TestAuthority.name("a"))
                #expect(frame?.items.count == (name == "a" ? 1 : 0))
            }
        }
    }
}
