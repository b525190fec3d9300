import AgentTelemetry
import CLinux
import Catalogue
import ChunkModel
import Cluster
import Concurrency
import ControlAPI
import Fetching
import HTTPTransfer
import Integrity
import LazyIndex
import LinuxSystem
import Logging
import OCISpec
import RegistryClient
import Telemetry

/// Gets the parts of images: from the content store, else from peers, else from the registry. Each part is verified by
/// a digest that the manifest names.
package struct PartsLoader: Sendable {
    let registry: RegistryClient
    let content: ContentStore
    let disk: WorkQueue
    let metrics: AgentMetrics
    let gate: GateClient
    let layers: KnownLayers
    /// Nil without peers.
    let cluster: ClusterNode?
    let logger: Logger
    /// The indexer, if it keeps the cluster's indexes. It is asked before any repository.
    let indexer: IndexerClient?
    /// The repository where lazy indexes are looked for first.
    let indexPlace: Reference?
    /// Called with ordinary images that have no lazy index.
    let onMissingIndex: @Sendable (Reference) -> Void
    /// Nil without peers.
    let exchange: MetadataExchange?
    let lookups: LookupMemory = LookupMemory()

    package init(
        registry: RegistryClient, content: ContentStore, disk: WorkQueue, metrics: AgentMetrics, gate: GateClient,
        layers: KnownLayers, logger: Logger, cluster: ClusterNode? = nil, indexer: IndexerClient? = nil,
        indexPlace: Reference? = nil,
        onMissingIndex: @escaping @Sendable (Reference) -> Void = { _ in }
    ) {
        self.registry = registry
        self.content = content
        self.disk = disk
        self.metrics = metrics
        self.gate = gate
        self.layers = layers
        self.cluster = cluster
        self.logger = logger
        self.indexer = indexer
        self.indexPlace = indexPlace
        self.onMissingIndex = onMissingIndex
        exchange = cluster.map { MetadataExchange(cluster: $0, content: content, disk: disk, gate: gate) }
    }

    /// The manifest with this digest, from disk or from the first repository that gives it.
    /// - Parameter ifOrdinary: called before anything more of an ordinary image is fetched. It throws to prevent that.
    func manifest(
        _ digest: Digest, _ origins: [ImageOrigin], ifOrdinary: @Sendable () throws -> Void = {}
    ) async throws -> ImageManifest {
        let content = self.content
        if let bytes = await disk.run({ content.verified(.manifest, digest, limit: Limits.maxManifestSize) }) {
            return try await checked(digest, bytes, origins, ifOrdinary: ifOrdinary)
        }
        return try await asking(origins) { reference in
            try await fetchManifest(
                try Reference(registry: reference.registry, repository: reference.repository, digest: digest),
                ifOrdinary: ifOrdinary)
        }.adding(origins)
    }

    /// The manifest that a reference stands for now. An index leads to this platform's image. The manifest always comes
    /// from the registry, because getting it there proves the right to pull the image.
    func fetchManifest(_ reference: Reference, ifOrdinary: @Sendable () throws -> Void = {}) async throws
        -> ImageManifest
    {
        let named: FetchedManifest = try await registry.manifest(reference)
        let found = try await registry.imageManifest(in: named, of: reference, platform: .current)
        let manifest = try await checked(
            found.descriptor.digest, found.bytes, [ImageOrigin(reference: reference, provenAt: WallClock.seconds)],
            ifOrdinary: ifOrdinary)
        let content = self.content
        try await disk.run { [index = named.descriptor.digest] () throws(SystemError) in
            try content.write(.manifest, manifest.digest, manifest.bytes)
            if index != manifest.digest { try content.addParent(index, of: manifest.digest) }
        }
        return manifest
    }

    /// Checks a manifest. For an ordinary image, this fetches its config, and asks the gate which layers it has.
    private func checked(
        _ digest: Digest, _ bytes: [UInt8], _ origins: [ImageOrigin], ifOrdinary: @Sendable () throws -> Void
    ) async throws -> ImageManifest {
        guard let document = try? OCIJSON.decode(Manifest.self, from: bytes), ImageManifest.isOrdinary(document) else {
            return try ImageManifest(digest: digest, bytes: bytes, origins: origins)
        }
        try ifOrdinary()
        let config = try await config(document.config, of: digest, manifest: bytes, origins)
        return await located(try ImageManifest(digest: digest, bytes: bytes, origins: origins, config: config))
    }

    private func config(
        _ part: Descriptor, of image: Digest, manifest: [UInt8], _ origins: [ImageOrigin]
    ) async throws -> [UInt8] {
        let content = self.content
        if let bytes = await disk.run({ content.verified(.config, part.digest, limit: OCILimits.maxConfigSize) }) {
            return bytes
        }
        if let origin = origins.first { exchange?.share(image, manifest: manifest, of: origin.reference) }
        // A peer that gets the config from this node asks for the index next.
        cluster?.expect([.config, .index], of: image)
        do {
            let bytes: [UInt8] = try await download(config: part, of: image, origins)
            try await disk.run { () throws(SystemError) in try content.write(.config, part.digest, bytes) }
            cluster?.settle(.config, of: image, isHere: true)
            return bytes
        } catch {
            for document in [MetadataDocument.config, .index] { cluster?.settle(document, of: image, isHere: false) }
            throw error
        }
    }

    private func download(config part: Descriptor, of image: Digest, _ origins: [ImageOrigin]) async throws -> [UInt8] {
        if let bytes = await exchange?.config(part, of: image) { return bytes }
        do {
            return try await asking(origins) { try await registry.blob(part, of: $0, limit: OCILimits.maxConfigSize) }
        } catch {
            guard let bytes = await exchange?.config(part, of: image, isLastResort: true) else { throw error }
            return bytes
        }
    }

    /// Adds the chunk indexes of the layers that the gate has.
    func located(_ manifest: ImageManifest) async -> ImageManifest {
        guard case .ordinary(let image, _, _) = manifest.content else { return manifest }
        var indexes: [Digest: ImageManifest.LayerIndex?] = [:]
        for layer in image.layers where indexes[layer.archive] == nil {
            // A layer that the gate does not have is brought before the image is opened.
            guard let file = try? await gate.layerIndex(layer.archive) as File?? else { continue }
            guard let file else {
                indexes[layer.archive] = .some(nil)
                continue
            }
            let index = await disk.run { () -> ImageManifest.LayerIndex? in
                guard let bytes = try? file.contents(limit: Limits.maxChunkIndexSize) else { return nil }
                return try? ImageManifest.LayerIndex(bytes, digest: SHA256.hash(bytes))
            }
            if let index { indexes[layer.archive] = index }
        }
        return manifest.with(indexes: indexes)
    }

    /// Asks the repositories of an image one after the other, until one answers. If none does, throws the error of the
    /// first, which is the one that should have the part.
    private func asking<Value>(
        _ origins: [ImageOrigin], _ body: (Reference) async throws -> Value
    ) async throws -> Value {
        var first: (any Error)?
        for origin in origins where !Task.isCancelled {
            do { return try await body(origin.reference) } catch { first = first ?? error }
        }
        throw first ?? CancellationError()
    }

    /// The indexes and seek tables of all blobs, in the manifest's order. All are fetched at once.
    func blobs(of manifest: ImageManifest) async throws -> [BlobParts] {
        guard case .chunkd(let image) = manifest.content else {
            await exchange?.announce(manifest)
            var blobs: [BlobParts] = []
            for (layer, index) in manifest.devices {
                let places = await layers.places(of: layer.descriptor.digest)?.table
                blobs.append(try BlobParts(layer, index, places, of: manifest))
            }
            return blobs
        }
        return try await withThrowingTaskGroup(of: (Int, BlobParts).self) { group in
            for (number, key) in manifest.keys.enumerated() {
                group.addTask { (number, try await self.blob(image.blobs[number], key, manifest)) }
            }
            var out: [(Int, BlobParts)] = []
            for try await part in group { out.append(part) }
            return out.sorted { $0.0 < $1.0 }.map(\.1)
        }
    }

    private func blob(_ blob: ChunkdImage.Blob, _ key: BlobKey, _ manifest: ImageManifest) async throws -> BlobParts {
        async let index = small(.index, blob.index.digest, size: blob.index.size, of: manifest) {
            try await asking(manifest.origins) {
                try await registry.blob(blob.index, of: $0, limit: Limits.maxChunkIndexSize)
            }
        }
        guard let digest = blob.seekTable else {
            return try BlobParts(blob, key: key, of: manifest, index: try await index, seek: nil)
        }
        let size = UInt64(try BlobParts.seekTableSize(blob))
        async let table = small(.seek, digest, size: size, of: manifest) {
            try await asking(manifest.origins) { try await seekTable(blob, size: size, $0) }
        }
        return try BlobParts(blob, key: key, of: manifest, index: try await index, seek: try await table)
    }

    /// Gets a small part, keeps it in the content store, and offers it to peers from there.
    private func small(
        _ kind: ContentStore.Kind, _ digest: Digest, size: UInt64, of manifest: ImageManifest,
        fromRegistry: @Sendable () async throws -> [UInt8]
    ) async throws -> [UInt8] {
        let content = self.content
        let limit = Int(size)
        if let bytes = await disk.run({ content.verified(kind, digest, limit: limit) }) {
            offer(kind, digest, of: manifest)
            return bytes
        }
        let bytes: [UInt8]
        if let file = await cluster?.fetchPart(digest, size: size, of: manifest.digest, .first) {
            bytes = try file.contents(limit: limit)
        } else {
            do {
                bytes = try await fromRegistry()
                metrics.imageParts["registry"].increment(by: size)
            } catch {
                guard let file = await cluster?.fetchPart(digest, size: size, of: manifest.digest, .last) else {
                    throw error
                }
                bytes = try file.contents(limit: limit)
            }
        }
        try await disk.run { () throws(SystemError) in try content.write(kind, digest, bytes) }
        offer(kind, digest, of: manifest)
        return bytes
    }

    /// Offers a part to peers. The file is hashed before each answer: if it were damaged, peers would distrust this
    /// node, and this node could not tell why.
    private func offer(_ kind: ContentStore.Kind, _ digest: Digest, of manifest: ImageManifest) {
        cluster?.offer(digest, of: manifest.digest) { [content, disk] in
            try await disk.run {
                guard let bytes = content.verified(kind, digest, limit: Limits.maxChunkIndexSize) else {
                    throw AgentError(.image, "\(kind.rawValue) \(digest) is missing or damaged on disk")
                }
                return try bytes.withUnsafeBytes { try File.sealed(name: kind.rawValue, $0) }
            }
        }
    }

    /// The seek table at the end of a stored blob, checked by the digest that the manifest has for it.
    private func seekTable(
        _ blob: ChunkdImage.Blob, size: UInt64, _ reference: Reference
    ) async throws -> [UInt8] {
        let total = blob.descriptor.size
        var found = ""
        // After wrong bytes, the table is requested once more, past mirrors and caches. Whole blobs are treated the
        // same way.
        for bypassingCaches in [false, true] {
            let collected = Monitor<[UInt8]>([])
            _ = try await registry.blobRange(
                blob.descriptor.digest, of: reference, range: total - size..<total, totalSize: total,
                bypassingCaches: bypassingCaches,
                sink: { piece in
                    collected.withLock { $0 += piece }
                    return .continue
                })
            let bytes = collected.withLock { $0 }
            let digest = SHA256.hash(bytes)
            if digest == blob.seekTable { return bytes }
            found = digest.hex
        }
        throw AgentError(
            .image,
            "seek table of blob \(blob.descriptor.digest) hashes to \(found), expected \(blob.seekTable?.hex ?? "none")"
        )
    }

    /// The bootstrap in a permanently sealed memory file. It is verified when it is fetched.
    func bootstrap(_ part: Descriptor, of manifest: ImageManifest) async throws -> File {
        let file = try await unsealedBootstrap(part, of: manifest)
        // The file is sealed after the last write, since a sealed file cannot be written.
        try file.seal(CLINUX_SEAL_WRITE | CLINUX_SEAL_GROW | CLINUX_SEAL_SHRINK | CLINUX_SEAL_SEAL)
        return file
    }

    private func unsealedBootstrap(_ part: Descriptor, of manifest: ImageManifest) async throws -> File {
        if let file = await cluster?.fetchPart(part.digest, size: part.size, of: manifest.digest, .first) {
            return file
        }
        do {
            let file = try await asking(manifest.origins) { reference in
                let file = try File.memory(name: "bootstrap")
                try await LayerFetcher(registry).fetch(part, of: reference, into: file)
                return file
            }
            metrics.imageParts["registry"].increment(by: part.size)
            return file
        } catch {
            if let file = await cluster?.fetchPart(part.digest, size: part.size, of: manifest.digest, .last) {
                return file
            }
            throw error
        }
    }
}
