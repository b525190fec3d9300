import ChunkCore
import ControlAPI
import Glibc
import Gossip
import HTTPTransfer
import Integrity
import LinuxSystem
import OCISpec
import PeerNetwork
import PeerTestSupport
import RegistryClient
import Synchronization
import Telemetry
import TestSupport
import Testing

@testable import Agent
@testable import AgentTelemetry
@testable import Cluster
@testable import Mirror
@testable import PullTestSupport

@Suite("Ordinary images among peers", .timeLimit(.minutes(3))) struct MirrorPeerTests {
    let directory: TemporaryDirectory

    init() throws { directory = try TemporaryDirectory(prefix: "chunkd-mirror") }

    /// Nodes of one cluster, each in its own directory.
    private final class Nodes {
        let registry: RegistryFixture
        let directory: String
        let authority: TestAuthority
        let ports: [UInt16]
        /// Of nodes that are started from now on.
        var sharing: SharingPolicy
        private let files: [IdentityFiles]
        private var rigs: [MirrorRig] = []

        init(
            _ count: Int, _ registry: RegistryFixture, _ directory: String, _ sharing: SharingPolicy
        ) async throws {
            self.registry = registry
            self.sharing = sharing
            self.directory = directory
            authority = try await TestAuthority.make()
            ports = try (0..<count).map { _ in try Ports.free() }
            var files: [IdentityFiles] = []
            for number in 0..<count { files.append(try await authority.files("node-\(number)")) }
            self.files = files
        }

        var all: [MirrorRig] { rigs }
        subscript(number: Int) -> MirrorRig { rigs[number] }

        func start() async throws {
            for number in ports.indices { rigs.append(try await start(number)) }
        }

        private func start(_ number: Int) async throws -> MirrorRig {
            // The first node joins through the last, so that it finds a node to join when it is started again.
            let seed = ports[number == 0 ? ports.count - 1 : 0]
            return try await MirrorRig(
                registry.host, directory: directory + "/m\(number)", sharing: sharing,
                peers: (files[number], authority.trustDomain, ports[number], seed))
        }

        /// The same node with what it has on disk, in a new process as it were.
        func restart(_ number: Int) async throws {
            let old = rigs.remove(at: number)
            try await old.stop()
            rigs.insert(try await start(number), at: number)
        }

        func stop() async throws {
            while let rig = rigs.popLast() { try await rig.stop() }
        }

        func areTogether() async -> Bool {
            let all = rigs
            return await off {
                Wait.until(.seconds(30)) {
                    all.allSatisfy { $0.cluster?.view.state.withLock { $0.membership.counts.alive } == all.count }
                }
            }
        }
    }

    /// Nodes that see each other.
    private func with(
        _ count: Int, _ registry: RegistryFixture, sharing: SharingPolicy = SharingPolicy(),
        _ body: (Nodes) async throws -> Void
    ) async throws {
        let nodes = try await Nodes(count, registry, directory.path, sharing)
        let result: Result<Void, any Error>
        do {
            try await nodes.start()
            try #require(await nodes.areTogether(), "the nodes do not find each other")
            try await body(nodes)
            result = .success(())
        } catch { result = .failure(error) }
        try await nodes.stop()
        try result.get()
    }

    /// Waits until a node knows that a peer has all of an image's first layer.
    private func expectComplete(_ image: PushedImage, key: LayerKey, seenBy node: MirrorRig) async throws {
        let id: WireID = PartSet(image.descriptor(1), key: key).id
        try #require(await Wait.eventually(.seconds(20)) { node.cluster?.knowsCompleteCopy(of: id) == true })
    }

    private func expectAPeerGives(_ image: PushedImage, to node: MirrorRig) async throws {
        try await expectComplete(image, key: image.sampledKey(of: 1), seenBy: node)
        let found = try await node.blob(1, of: image, authorization: MirrorRig.good)
        #expect(found.body == image.blobs[1])
        #expect(node.bytes(from: "peer") == UInt64(image.blobs[1].count) && node.bytes(from: "registry") == 0)
    }

    @Test("nodes that pull an image at the same instant cost the registry one copy")
    func together() async throws {
        let registry = try RegistryFixture.start()
        let image = try await PushedImage.push(to: registry, "app", layers: [4_000_000, 3_000_000, 2_000_000])
        try await with(3, registry) { nodes in
            try await withThrowingTaskGroup(of: Void.self) { group in
                for node in nodes.all { group.addTask { try await node.pull(image) } }
                try await group.waitForAll()
            }
            let size = UInt64(image.blobs.reduce(0) { $0 + $1.count })
            let fetched = nodes.all.reduce(0) { $0 + $1.bytes(from: "registry") }
            let shared = nodes.all.reduce(0) { $0 + $1.bytes(from: "peer") }
            // A node that has not heard of the others when it needs its first blob fetches that one itself.
            #expect(fetched <= size + size / 2, "\(fetched) bytes from the registry for an image of \(size)")
            #expect(fetched + shared == 3 * size)
        }
    }

    @Test("a private blob comes from a peer, and only with a sample of it")
    func privateBlob() async throws {
        let registry = try RegistryFixture.start(auth: .password)
        let image = try await PushedImage.push(
            to: registry, "app", layers: [1_000_000], credential: .password(username: "u", password: "p"))
        try await with(2, registry) { nodes in
            try await nodes[0].pull(image, authorization: MirrorRig.good)
            #expect(try await nodes[1].manifest(image).head.status == 401)
            #expect(try await nodes[1].manifest(image, authorization: MirrorRig.good).head.status == 200)
            try await expectAPeerGives(image, to: nodes[1])
            #expect(await Wait.eventually(.seconds(20)) { nodes[0].mirrorMetrics.sentToPeers.value == 1_000_000 })
            // A layer counts as image bytes, but not as chunks.
            #expect(await Wait.eventually(.seconds(20)) { nodes[0].clusterMetrics.servedBytes.value == 1_000_000 })
            #expect(nodes[0].clusterMetrics.servedChunkBytes.value == 0)
            let peers = try #require(nodes[1].cluster?.peers())
            #expect(peers.peers.contains { $0.receivedBytes == 1_000_000 && $0.receivedChunkBytes == 0 })
            #expect(ClusterDoctor.checks(peers, denied: nil).map(\.name) == ["certificate", "peers"])
            // A node does not get a blob by its digest alone, nor by the name that two other nodes use for it.
            let whole = PartSet(image.descriptor(1), key: image.sampledKey(of: 1))
            #expect(nodes[0].sharedIDs == [whole.id], "nothing is shared under a key that takes only the manifest")
            let (supplier, asker) = (try TestAuthority.name("node-0"), try TestAuthority.name("node-1"))
            let right = whole.part(0).request(asker: asker, supplier: supplier)
            func number(_ request: PartRequest, for asker: NodeName) -> Int? {
                whole.number(in: request, asker: asker, supplier: supplier)
            }
            #expect(number(right, for: asker) == 0)
            #expect(number(right, for: try TestAuthority.name("node-2")) == nil)
            var bare = right
            bare.part = WireID(whole.part(0).digest)
            #expect(number(bare, for: asker) == nil)
        }
    }

    @Test("a peer that lies costs time: the blob comes from the registry, and the peer is asked no more")
    func liar() async throws {
        let registry = try RegistryFixture.start()
        let image = try await PushedImage.push(to: registry, "app", layers: [1_000_000])
        try await with(2, registry) { nodes in
            try await nodes[0].pull(image)
            // A file of its own that has changed is noticed by the node itself.
            let wrong = try File(path: directory.path + "/wrong", flags: O_CREAT | O_RDWR)
            try wrong.writeAll(image.blobs[1], at: 0)
            try wrong.writeAll([image.blobs[1][500] ^ 1], at: 500)
            nodes[0].cluster?.partTable.answerAll(with: wrong)
            _ = try await nodes[1].manifest(image)
            let secret = LayerKey.ManifestSecret(host: image.repository.registry, manifest: image.document)
            try await expectComplete(image, key: secret.key(of: image.digests[1]), seenBy: nodes[1])
            #expect(try await nodes[1].blob(1, of: image).body == image.blobs[1])
            #expect(nodes[1].bytes(from: "registry") == 1_000_000 && nodes[1].bytes(from: "peer") == 1_000_000)
            #expect(nodes[1].metrics.fetchErrors["peer", "wrong_bytes"].value == 1)
            #expect(try await nodes[1].blob(0, of: image).body == image.blobs[0])
            #expect(nodes[1].bytes(from: "peer") == 1_000_000)
        }
    }

    @Test("a restarted node gives its blobs to peers, also those of a private image that it does not pull again")
    func restarted() async throws {
        let registry = try RegistryFixture.start(auth: .password)
        let credential = RegistryCredential.password(username: "u", password: "p")
        let image = try await PushedImage.push(to: registry, "app", layers: [1_000_000], credential: credential)
        let other = try await PushedImage.push(to: registry, "other", layers: [500_000], credential: credential)
        try await with(2, registry) { nodes in
            try await nodes[0].pull(image, authorization: MirrorRig.good)
            try await nodes[0].pull(other, authorization: MirrorRig.good)
            // The node has lost all of the other image, so it must not announce it.
            for digest in other.digests { try Command.run("rm", nodes[0].path(digest)) }
            try await nodes.restart(0)
            #expect(nodes[0].sharedIDs == [PartSet(image.descriptor(1), key: image.sampledKey(of: 1)).id])
            let records = try Directory.names(nodes[0].directory + "/images")
            #expect(records == [image.manifest.hex])

            try #require(await nodes.areTogether(), "the nodes do not find each other again")
            #expect(try await nodes[1].manifest(image, authorization: MirrorRig.good).head.status == 200)
            try await expectAPeerGives(image, to: nodes[1])
        }
    }

    @Test("after a restart, too, a manifest gives peers no layer that its repository has not got")
    func namesAnothersLayer() async throws {
        let registry = try RegistryFixture.start(auth: .password)
        let credential = RegistryCredential.password(username: "u", password: "p")
        // Names of one length give layers of the same bytes.
        let secret = try await PushedImage.push(to: registry, "secret", layers: [100_000], credential: credential)
        let thief = try await PushedImage.push(to: registry, "thieve", layers: [100_000], credential: credential)
        try #require(secret.digests[1] == thief.digests[1])
        let layers = registry.dataDirectory + "/docker/registry/v2/repositories/thieve/_layers/sha256/"
        try Command.run("rm", "-r", layers + thief.digests[1].hex)
        try await with(2, registry) { nodes in
            try await nodes[0].pull(secret, authorization: MirrorRig.good)
            // Its config is its own; its layer is on disk, and its registry says that it is not there.
            #expect(try await nodes[0].manifest(thief, authorization: MirrorRig.good).head.status == 200)
            #expect(try await nodes[0].blob(0, of: thief, authorization: MirrorRig.good).body == thief.blobs[0])
            try await nodes.restart(0)
            #expect(nodes[0].endpoint.identities.count == 2)
            #expect(nodes[0].sharedIDs == [PartSet(secret.descriptor(1), key: secret.sampledKey(of: 1)).id])
        }
    }

    @Test("an image that was public by the settings alone is not after a restart without them")
    func tightened() async throws {
        let registry = try RegistryFixture.start(auth: .password)
        let image = try await PushedImage.push(
            to: registry, "app", layers: [100_000], credential: .password(username: "u", password: "p"))
        let all = try #require(RepositoryPattern("*"))
        try await with(2, registry, sharing: SharingPolicy(publicImages: [all])) { nodes in
            try await nodes[0].pull(image, authorization: MirrorRig.good)
            let secret = LayerKey.ManifestSecret(host: image.repository.registry, manifest: image.document)
            #expect(nodes[0].sharedIDs.contains(PartSet(image.descriptor(1), key: secret.key(of: image.digests[1])).id))
            nodes.sharing = SharingPolicy()
            try await nodes.restart(0)
            #expect(nodes[0].sharedIDs == [PartSet(image.descriptor(1), key: image.sampledKey(of: 1)).id])
        }
    }
}

extension MirrorRig {
    fileprivate var sharedIDs: Set<WireID> { Set(cluster?.partTable.providers.map(\.parts.id) ?? []) }
}
