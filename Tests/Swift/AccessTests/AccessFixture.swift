import Access
import AgentTelemetry
import Catalogue
import ChunkCore
import Concurrency
import Fetching
import ImageState
import Integrity
import LayerPulls
import LinuxSystem
import Logging
import OCISpec
import RegistryClient
import TestSupport

/// `ImageAccess` with a real registry, and without a gate.
@ImageActor struct AccessFixture {
    let registry: RegistryFixture
    let dependencies: ImageDependencies
    let table: ImageTable
    let access: ImageAccess

    static func run(_ body: @ImageActor (AccessFixture) async throws -> Void) async throws {
        let (registry, directory) = (try RegistryFixture.start(), try TemporaryDirectory(prefix: "chunkd-access"))
        let (fetchQueue, disk) = (FetchEventQueue(), try WorkQueue("test", threads: 1))
        defer {
            registry.stop()
            withExtendedLifetime(directory) { disk.stop() }
        }
        let logger = Logger(label: "test") { _ in SwiftLogNoOpLogHandler() }
        let gate = try GateClient(
            path: directory.path + "/gate.sock", arena: try Arena(slotSize: 4096, slotCount: 1), fetchQueue: fetchQueue,
            logger: logger)
        let client = RegistryClient(
            configuration: RegistryConfiguration(hosts: [registry.host: HostConfiguration(usesPlainHTTP: true)]))
        let dependencies = ImageDependencies(
            registry: client, gate: gate, fetchQueue: fetchQueue,
            catalogue: try Catalogue(path: directory.path + "/catalogue.sqlite"),
            content: try ContentStore(directory: directory.path + "/content"), disk: disk, metrics: AgentMetrics(),
            logger: logger, cluster: nil)
        let puller = LayerPuller(
            registry: client, gate: gate, layers: KnownLayers(gate: gate, content: dependencies.content, disk: disk),
            work: disk, metrics: dependencies.metrics)
        let table = ImageTable()
        let access = ImageAccess(dependencies, table, Prover(client, puller))
        try await body(AccessFixture(registry: registry, dependencies: dependencies, table: table, access: access))
        await client.shutDown()
    }

    func repository(_ name: String) throws -> Reference { try Reference("\(registry.host)/\(name)") }

    @discardableResult
    func push(_ bytes: [UInt8], to name: String) async throws -> Descriptor {
        let blob: Descriptor = Self.descriptor(MediaTypes.ociLayerTar, bytes)
        _ = try await dependencies.registry.push(.bytes(bytes), digest: blob.digest, to: repository(name))
        return blob
    }

    /// Replaces the registry's largest blob with zeros.
    func damage(size: Int) throws {
        guard let path: String = try registry.largestBlob() else { return }
        for size in [0, size] { try Command.run("truncate", "--size=\(size)", path) }
    }

    /// A request for an OCI image with one layer.
    func image(of layer: [UInt8], diffID: Digest? = nil, in name: String) throws -> ResolvedManifest {
        let config = Array(#"{"rootfs":{"type":"layers","diff_ids":["\#(diffID ?? SHA256.hash(layer))"]}}"#.utf8)
        let manifest = Manifest(
            config: Self.descriptor(MediaTypes.ociConfig, config),
            layers: [Self.descriptor(MediaTypes.ociLayerTar, layer)])
        return try request(manifest, config: config, in: name)
    }

    /// A request for a native image with one raw blob, which is one chunk.
    func nativeImage(of data: [UInt8], in name: String) throws -> (ResolvedManifest, BlobParts) {
        let index: [UInt8] = try ChunkIndex(chunks: [(UInt64(data.count), SHA256.hash(data))])
            .caibx(sizes: (data.count, data.count, data.count))
        let blob = ChunkdImage.Blob(
            descriptor: Self.descriptor(MediaTypes.ociConfig, data), compression: .raw, rawSize: UInt64(data.count),
            index: Self.descriptor(MediaTypes.ociConfig, index), seekTable: nil, layer: nil)
        let bootstrap: Descriptor = Self.descriptor(MediaTypes.ociConfig, [UInt8](repeating: 7, count: 4096))
        let manifest = Manifest(
            config: Self.descriptor(MediaTypes.ociConfig, Array("{}".utf8)),
            layers: ChunkdImage.layers(bootstrap: bootstrap, blobs: [blob]))
        let image: ResolvedManifest = try request(manifest, config: [], in: name)
        return (image, try BlobParts(blob, key: image.keys[0], of: image, index: index, seek: nil))
    }

    /// Makes it a private image that the gate has as a whole.
    func store(_ image: ResolvedManifest) {
        let info = GateProtocol.ImageInfo(
            manifest: image.digest, mounted: false, tainted: false, bootstrapSize: 1, path: "", blobs: [])
        table.states[image.digest] = ImageTable.State(info: info, keys: image.keys)
        table.states[image.digest]?.repository = image.reference
        table.states.note(ManifestListing(image.image), of: image.digest)
    }

    /// Returns whether the image needed a proof.
    func authorize(_ image: ResolvedManifest, parts: [BlobParts] = []) async throws -> Bool {
        let admission: ImageAccess.Admission = try await access.admit(image)
        do {
            _ = try await access.authorize(image, admission, isForUse: true)
            return false
        } catch let unproven as ImageAccess.Unproven {
            let proven: ImageAccess.Admission = try await access.prove(unproven, admission) { _ in parts }
            _ = try await access.authorize(image, proven, isForUse: true)
            return true
        }
    }

    private func request(_ manifest: Manifest, config: [UInt8], in name: String) throws -> ResolvedManifest {
        let bytes: [UInt8] = try OCIJSON.encode(manifest)
        return try ResolvedManifest(
            digest: SHA256.hash(bytes), bytes: bytes, origins: [.init(reference: repository(name), provenAt: 1)],
            config: config)
    }

    private static func descriptor(_ type: String, _ bytes: [UInt8]) -> Descriptor {
        Descriptor(mediaType: type, digest: SHA256.hash(bytes), size: UInt64(bytes.count))
    }
}
