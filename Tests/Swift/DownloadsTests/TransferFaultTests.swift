import ChunkCore
import Concurrency
import FetchScheduling
import HTTPTransfer
import Integrity
import LinuxSystem
import OCISpec
import PeerNetwork
import Synchronization
import Telemetry
import TestSupport
import Testing

@testable import AgentTelemetry
@testable import Cluster
@testable import Downloads
@testable import ImageState
@testable import Images
@testable import LayerPulls
@testable import RegistryClient
@testable import PullTestSupport

@Suite("Each fault in each kind of transfer", .serialized, .timeLimit(.minutes(3))) struct TransferFaultTests {
    enum Kind: CaseIterable { case layer, modelFile, mirrorBlob }
    enum Fault: CaseIterable { case damagedPeer, rateLimit, backoff, waitingReader, wrongCredentials }

    /// Two pieces.
    private static let size: Int = 5_000_000

    /// A node that downloads the only layer of an image in one way.
    private struct Node: Sendable {
        let kind: Kind
        let rig: PullRig
        let mirror: MirrorRig
        let limit: DownloadBarrier
        let reader = DownloadBarrier()

        init(_ kind: Kind, _ rig: PullRig, host: String) async throws {
            let limit = DownloadBarrier()
            (self.kind, self.rig, self.limit) = (kind, rig, limit)
            mirror = try await MirrorRig(host, directory: rig.directory + "/mirror", on: rig) {
                await limit.admit(UInt64($0), registry: host)
            }
        }

        /// Bytes that were requested from the registry.
        var registryBytes: UInt64 { limit.admitted.load(ordering: .sequentiallyConsistent) }

        /// Whether the right bytes arrived.
        /// - Parameters:
        ///   - password: a tenant's, for whom the node's own must not be tried.
        ///   - begun: runs once the node has the manifest.
        func download(
            _ image: PushedImage, password: String? = nil, begun: @Sendable () -> Void = {}
        ) async throws -> Bool {
            if kind == .mirrorBlob {
                let login: String? = password.map { $0 == "p" ? MirrorRig.good : MirrorRig.bad }
                _ = try await mirror.manifest(image, authorization: login)
                begun()
                return try await mirror.blob(1, of: image, authorization: login).body == image.blobs[1]
            }
            begun()
            let tenant: Requester? = password.map {
                Requester(RequestCredentials(username: "u", password: $0, isExclusive: true), for: image.repository)
            }
            let source = PieceSource(
                origin: image.repository, fetcher: PieceFetcher(rig.registry, meter: limit.meter).acting(for: tenant),
                peers: rig.cluster, engine: DownloadEngine(maxDelay: .seconds(3600)) { reader.isClosed() },
                priority: .prefetch, stalls: rig.puller.stalls, work: rig.puller.work)
            let job = FilePuller.Job(Self.file(image), FileAccess(secret: nil, repository: image.repository.name))
            do {
                if kind == .layer {
                    try await rig.pull(image, from: source)
                } else {
                    try await rig.files.pull([job], from: source)
                }
            } catch let error as RegistryError where error.code == .unauthorized { return false }
            return rig.gate.layers.contains(kind == .layer ? image.digests[1] : job.layer)
        }

        /// Makes `asker` take this node for a supplier of the layer, and serves `bytes` for it.
        func hold(_ image: PushedImage, as bytes: [UInt8], for asker: Node) async throws {
            let supplier = try FakeFileProvider(SharedFile(Self.file(image).content, key: nil), bytes)
            switch kind {
            case .layer: try await rig.pull(image)
            case .modelFile: await rig.cluster.partTable.join([supplier])
            case .mirrorBlob: try await mirror.pull(image)
            }
            rig.cluster.partTable.intercept { supplier.read($1, mayFetch: false, wait: .zero) }
            try #require(await PullCluster.isKnown(rig, to: asker.rig))
        }

        private static func file(_ image: PushedImage) -> FileList.File {
            FileList.File(path: "f", size: UInt64(size), digest: image.digests[1])
        }
    }

    @Test(arguments: Kind.allCases, Fault.allCases)
    func aTransferKeepsToThePolicy(_ kind: Kind, _ fault: Fault) async throws {
        let credential: RegistryCredential? = fault == .wrongCredentials ? .password(username: "u", password: "p") : nil
        let registry = try RegistryFixture.start(auth: credential == nil ? .none : .password)
        let image = try await PushedImage.push(to: registry, "app", layers: [Self.size], credential: credential)
        try await PullCluster().with(2, registry, credential: credential) { rigs in
            let peer = try await Node(kind, rigs[0], host: registry.host)
            let node = try await Node(kind, rigs[1], host: registry.host)
            do {
                switch fault {
                case .damagedPeer: try await damage(peer, node, image)
                case .rateLimit: try await delay(node, image, at: node.limit)
                case .backoff: try await backOff(peer, node, image, registry)
                case .waitingReader where kind == .mirrorBlob:
                    // A pod waits for everything that the mirror downloads, so it has no one to yield to.
                    node.reader.isOpen.store(false, ordering: .sequentiallyConsistent)
                    #expect(try await node.download(image))
                case .waitingReader: try await delay(node, image, at: node.reader)
                case .wrongCredentials:
                    #expect(try await !node.download(image, password: "x"))
                    #expect(try await node.download(image, password: "p"))
                }
            } catch { Issue.record(error) }
            for each in [peer, node] { try await each.mirror.stop() }
        }
    }

    @Test func aWaiterRaisesTheRankOfPieces() async throws {
        let registry = try RegistryFixture.start()
        let layer = SHA256.hash([1])
        try await PullCluster().with(1, registry) { rigs in
            let rig: PullRig = rigs[0]
            let source = PieceSource(
                origin: try Reference(registry: registry.host, repository: "app"), fetcher: PieceFetcher(rig.registry),
                peers: nil, engine: rig.puller.engine, priority: .preheat, stalls: rig.puller.stalls,
                work: rig.puller.work)
            let table = PieceTable(Descriptor(mediaType: "", digest: layer, size: 1))
            let part: PeerPart = PartSet(file: layer, size: 1, key: nil).part(0)
            func rank() -> PeerRank {
                part.request(
                    asker: rig.cluster.own, supplier: rig.cluster.own, isBackground: table.isBackground(0, for: source)
                ).rank
            }
            table.noteDownload(of: layer)
            try await source.engine.pulling([layer], at: .demand) { #expect(rank() == .ahead) }
            #expect(rank() == .background)
            _ = await PieceDownload(table: table, store: nil, source: source).answer(
                0, mayFetch: true, wait: .zero, relays: nil)
            #expect(rank() == .ahead)

            let pod: PieceSource = rig.source(source.origin)
            #expect([pod, pod.forOthers, source].map { $0.isAwaited(layer) } == [true, false, false])
            try await source.engine.writing(pod.download(layer, blob: layer, isFile: false)) {
                #expect(pod.forOthers.isAwaited(layer) && source.isAwaited(layer))
            }
        }
    }

    @Test func aPeerThatIsSilentAboutMetadataIsSkippedByAllTransfers() async throws {
        let name = SHA256.hash([1])
        try await PullCluster().with(2, try RegistryFixture.start()) { rigs in
            let (supplier, node) = (rigs[0].cluster, rigs[1].cluster)
            supplier.metadata.shareMetadata(named: name, key: ManifestKey(manifest: name.rawBytes)) { _ in
                // The pause is the silence that is tested.
                try? await Task.sleep(for: .seconds(3))
                return nil
            }
            supplier.metadata.keep(name)
            supplier.metadata.resolve(.config, of: name, isHere: true)
            node.metadata.shareMetadata(named: name, key: ManifestKey(manifest: name.rawBytes)) { _ in nil }
            #expect(
                await Wait.eventually(.seconds(30)) {
                    await node.metadata.seekMetadata(named: [name])
                    var search = MetadataSearch(node.metadata, for: .config, of: name, limit: 99, mayWait: false)
                    _ = await search.next()
                    return !node.view.snapshot.selector.isUsable(supplier.own, now: node.view.now)
                })
        }
    }

    /// The right bytes arrive, and the peer is skipped and told.
    private func damage(_ peer: Node, _ node: Node, _ image: PushedImage) async throws {
        var damaged: [UInt8] = image.blobs[1]
        damaged[Self.size - 1] ^= 1
        try await peer.hold(image, as: damaged, for: node)
        // The mirror has sent the first piece by then, so it cuts its response, and the client tries again.
        if node.kind == .mirrorBlob { await #expect(throws: TransferError.self) { try await node.download(image) } }
        #expect(try await node.download(image))
        let (cluster, name) = (node.rig.cluster, peer.rig.cluster.own)
        let skipped: Set<NodeName> = cluster.transfers.skipped.withLock {
            $0.peers(of: image.repository.name, isLastResort: true, now: cluster.view.now)
        }
        #expect(skipped == [name] || !cluster.view.snapshot.selector.isUsable(name, now: cluster.view.now))
        #expect(await Wait.eventually(.seconds(30)) { peer.rig.cluster.view.clusterMetrics.complaints.value == 1 })
    }

    /// Nothing arrives until the barrier opens, and every byte counts toward the limit.
    private func delay(_ node: Node, _ image: PushedImage, at barrier: DownloadBarrier) async throws {
        barrier.isOpen.store(false, ordering: .sequentiallyConsistent)
        async let isRight: Bool = node.download(image)
        #expect(await Wait.eventually(.seconds(30)) { barrier.isReached.load(ordering: .sequentiallyConsistent) })
        #expect(node.rig.gate.taken.withLock { $0 } == 0 && node.mirror.bytes(from: "registry") == 0)
        barrier.isOpen.store(true, ordering: .sequentiallyConsistent)
        #expect(try await isRight)
        #expect(node.registryBytes == Self.size)
    }

    /// The only supplier is in backoff, and is asked because the registry is down.
    private func backOff(_ peer: Node, _ node: Node, _ image: PushedImage, _ registry: RegistryFixture) async throws {
        try await peer.hold(image, as: image.blobs[1], for: node)
        let (cluster, name) = (node.rig.cluster, peer.rig.cluster.own)
        cluster.transfers.skipped.withLock {
            $0.note(.stalled, of: name, in: image.repository.name, now: cluster.view.now)
        }
        #expect(try await node.download(image) { registry.stop() })
        #expect(node.registryBytes == Self.size, "the registry is asked first")
    }
}
