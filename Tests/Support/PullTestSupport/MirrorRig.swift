import ChunkCore
import Glibc
import HTTPTransfer
import Integrity
import LinuxSystem
import Logging
import NIOCore
import NIOPosix
import OCISpec
import PeerNetwork
import PeerTestSupport
import Settings
import Telemetry
import TestSupport
import Testing

@testable import AgentTelemetry
@testable import Cluster
@testable import Concurrency
@testable import Downloads
@testable import Fetching
@testable import Images
@testable import LayerPulls
@testable import Mirror
@testable import RegistryClient

/// An OCI image in a registry.
struct PushedImage {
    let repository: Reference
    let manifest: Digest
    /// Config and layers, in order.
    let blobs: [[UInt8]]
    let digests: [Digest]
    let document: [UInt8]

    init(repository: Reference, manifest: Digest, blobs: [[UInt8]], document: [UInt8] = []) {
        self.repository = repository
        self.manifest = manifest
        self.blobs = blobs
        self.document = document
        digests = blobs.map { SHA256.hash($0) }
    }

    var pulled: Reference { repository.pinned(to: manifest) }

    func descriptor(_ number: Int) -> Descriptor {
        Descriptor(mediaType: "", digest: digests[number], size: UInt64(blobs[number].count))
    }

    func key(of blob: Digest) -> LayerKey {
        LayerKey.ManifestSecret(host: repository.registry, manifest: document).key(of: blob)
    }

    /// The key of a blob that is no tar layer, if the image is private.
    func sampledKey(of number: Int) -> LayerKey {
        LayerKey.ManifestSecret(host: repository.registry, manifest: document)
            .key(of: digests[number], sample: Array(blobs[number].suffix(4096)))
    }

    /// Pushes an image with random layers of these sizes.
    static func push(
        to registry: RegistryFixture, _ name: String, layers: [Int], credential: RegistryCredential? = nil
    ) async throws -> PushedImage {
        var random = SeededGenerator(seed: UInt64(layers.count) &+ UInt64(name.utf8.count))
        return try await push(to: registry, name, layers: layers.map { random.bytes($0) }, credential: credential)
    }

    static func push(
        to registry: RegistryFixture, _ name: String, layers: [[UInt8]], credential: RegistryCredential? = nil,
        hasDiffIDs: Bool = false
    ) async throws -> PushedImage {
        let client = RegistryClient(
            configuration: RegistryConfiguration(
                hosts: [registry.host: HostConfiguration(usesPlainHTTP: true, credential: credential)]))
        let repository = try Reference(registry: registry.host, repository: name)
        let rootfs: String = hasDiffIDs ? #","rootfs":{"diff_ids":\#(layers.map { "\(SHA256.hash($0))" })}"# : ""
        let config = #"{"os":"linux","architecture":"amd64","author":"\#(name)"\#(rootfs)}"#
        let blobs = [Array(config.utf8)] + layers
        var descriptors: [Descriptor] = []
        for bytes in blobs {
            let digest = SHA256.hash(bytes)
            _ = try await client.push(.bytes(bytes), digest: digest, to: repository)
            descriptors.append(
                Descriptor(mediaType: MediaTypes.ociLayerTar, digest: digest, size: UInt64(bytes.count)))
        }
        descriptors[0].mediaType = MediaTypes.ociConfig
        let bytes = try OCIJSON.encode(Manifest(config: descriptors[0], layers: Array(descriptors.dropFirst())))
        let manifest = try await client.pushManifest(bytes, mediaType: MediaTypes.ociManifest, to: repository)
        await client.shutDown()
        return PushedImage(repository: repository, manifest: manifest, blobs: blobs, document: bytes)
    }
}

/// A mirror in this process, asked as containerd asks it.
final class MirrorRig: Sendable {
    let endpoint: MirrorEndpoint
    let metrics = AgentMetrics()
    let clusterMetrics: ClusterMetrics
    let mirrorMetrics: MirrorMetrics
    let directory: String
    private let client = TransferClient()
    let cluster: ClusterNode?
    private let group = MultiThreadedEventLoopGroup(numberOfThreads: 1)
    private let disk: WorkQueue?
    private let maintenance: Task<Void, Never>?

    /// `peers`: this node's certificate, address and the seed it joins through. `node`: a running one instead.
    init(
        _ host: String, directory: String, quota: UInt64 = 1 << 30, usesNodeCredentials: Bool = false,
        credential: RegistryCredential? = nil, sharing: SharingPolicy = SharingPolicy(),
        peers: (files: IdentityFiles, domain: TrustDomain, port: UInt16, seed: UInt16)? = nil,
        on node: PullRig? = nil, containerdBlobs: String? = nil, servesPods: Bool = false,
        limit: @escaping @Sendable (Int) async throws -> Void = { _ in },
        configure: (inout RegistryConfiguration) -> Void = { _ in }
    ) async throws {
        (clusterMetrics, mirrorMetrics) = (ClusterMetrics(metrics.registry), MirrorMetrics(metrics.registry))
        self.directory = directory
        var logger = Logger(label: "test") { _ in SwiftLogNoOpLogHandler() }
        logger.logLevel = .critical
        var configuration = RegistryConfiguration(
            hosts: [host: HostConfiguration(usesPlainHTTP: true, credential: credential)])
        configuration.retry = RetryPolicy(maxAttempts: 1, circuitThreshold: 1000)
        configure(&configuration)
        if let peers {
            var settings = AgentSettings.defaults.cluster
            settings.certFile = peers.files.certificate
            settings.keyFile = peers.files.key
            settings.caFile = peers.files.bundle
            settings.trustDomain = "\(peers.domain)"
            settings.listen = AgentSettings.ListenAddress(host: "127.0.0.1", port: Int(peers.port))
            settings.seeds = "127.0.0.1:\(peers.seed)"
            let disk = try WorkQueue("test", threads: 2)
            self.disk = disk
            let gate = try GateClient(
                path: directory + "/none.sock", arena: try Arena(slotSize: 4096, slotCount: 1),
                fetchQueue: FetchEventQueue(), logger: logger)
            let cluster = try ClusterNode(
                ClusterNode.Dependencies(
                    settings: settings, fetchQueue: FetchEventQueue(), gate: gate, metrics: metrics,
                    clusterMetrics: clusterMetrics, logger: logger, disk: disk, spans: SpanRecorder()),
                advertise: try #require(PeerAddress("127.0.0.1:\(peers.port)")))
            try await cluster.run(group)
            self.cluster = cluster
            maintenance = Task { await cluster.maintain() }
        } else {
            (cluster, disk, maintenance) = (nil, nil, nil)
        }
        var settings = AgentSettings.defaults.mirror
        settings.listen.port = 0
        settings.registries = [host]
        settings.quotaBytes = quota
        settings.usesNodeCredentials = usesNodeCredentials
        if servesPods {
            settings.serviceListen = settings.listen
            settings.serviceRegistries = [host]
        }
        let engine: DownloadEngine = node?.puller.engine ?? DownloadEngine { false }
        try Directory.create(directory, mode: 0o700)
        endpoint = try MirrorEndpoint(
            settings, directory: directory, engine: engine,
            spools: node?.spools ?? SpoolTable(cluster: cluster, budget: SpaceBudget(directory: directory)),
            registry: configuration, cluster: node?.cluster ?? cluster, sharing: sharing, metrics: metrics,
            mirrorMetrics: mirrorMetrics, logger: logger, containerdBlobs: containerdBlobs, limit: limit)
        await endpoint.run()
    }

    func stop() async throws {
        maintenance?.cancel()
        await endpoint.stop()
        await cluster?.stop()
        disk?.stop()
        await client.shutDown()
        try await group.shutdownGracefully()
    }

    /// `u:p`, as the registry fixture has it.
    static let good = "Basic dTpw"
    static let bad = "Basic dTpx"

    func ask(
        _ target: String, _ method: TransferRequest.Method = .get, authorization: String? = nil, range: String? = nil,
        headers: [(name: String, value: String)] = []
    ) async throws -> TransferResult {
        var headers: [(name: String, value: String)] = headers
        if let authorization { headers.append(("Authorization", authorization)) }
        if let range { headers.append(("Range", range)) }
        // Tests hold a download while they wait up to a minute for another node. containerd would wait for five.
        let timeouts = TransferTimeouts(firstByte: .seconds(60), progressWindow: .seconds(60))
        return try await client.perform(
            TransferRequest(
                method, url: "http://127.0.0.1:\(endpoint.port)\(target)", headers: headers, timeouts: timeouts),
            sink: .collecting(limit: 64 << 20))
    }

    func manifest(
        _ image: PushedImage, _ method: TransferRequest.Method = .get, authorization: String? = nil
    ) async throws -> TransferResult {
        try await ask(
            "/v2/\(image.repository.repository)/manifests/\(image.manifest)?ns=\(image.repository.registry)", method,
            authorization: authorization)
    }

    func blob(
        _ number: Int, of image: PushedImage, _ method: TransferRequest.Method = .get, authorization: String? = nil,
        range: String? = nil
    ) async throws -> TransferResult {
        try await ask(
            "/v2/\(image.repository.repository)/blobs/\(image.digests[number])?ns=\(image.repository.registry)", method,
            authorization: authorization, range: range)
    }

    /// Everything of an image, as a pull; whether it is right.
    func pull(_ image: PushedImage, authorization: String? = nil) async throws {
        #expect(try await manifest(image, authorization: authorization).head.status == 200)
        for number in image.blobs.indices {
            let result = try await blob(number, of: image, authorization: authorization)
            #expect(result.head.status == 200 && result.body == image.blobs[number], "blob \(number)")
        }
    }

    var cache: BlobCache { endpoint.service.dependencies.cache }
    var budget: SpaceBudget { endpoint.service.dependencies.spools.budget }

    func bytes(from source: String) -> UInt64 { mirrorMetrics.bytes[source].value }

    /// The path at which the mirror keeps a blob.
    func path(_ digest: Digest) -> String { "\(directory)/blobs/\(digest.hex)" }
}
