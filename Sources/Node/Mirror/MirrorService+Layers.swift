import ChunkCore
import Cluster
import Concurrency
import HTTPTransfer
import Images
import Integrity
import LinuxSystem
import OCISpec
import RegistryClient
import Synchronization
import Telemetry

// Shares layers with peers and with this node's pulls: docs/internals/formats/mirror.md, "Among peers".
extension MirrorService: LocalBlobs {
    /// Limit of the wait for a layer's key, and of a pull's wait for a download that makes no progress.
    private static let timeout: Duration = .seconds(10)

    // MARK: - Downloads

    /// The name under which a pull would divide the blob with peers. Nil if it is not shared.
    func sharing(of blob: Descriptor, in image: MirrorImageTable.Image?, _ access: MirrorAccess) async
        -> BlobDownloader.Sharing?
    {
        guard let cluster = dependencies.cluster, let image, let id = image.id else { return nil }
        let isSinglePiece: Bool = blob.size <= LayerPieces.size
        if dependencies.downloader.keepsPieces, image.largeLayers.contains(where: { $0.digest == blob.digest }) {
            let mayHaveKey: Bool =
                !cluster.hasOlderMembers && dependencies.sharing.sharesLayers(of: image.repository.name)
            let unit: LayerExchange.Unit? = try? await withTimeout(Self.timeout) {
                try await self.unit(of: blob, in: image, mayHaveKey: mayHaveKey, access.client)
            }
            if let unit, unit.isOfLayer { return .pieces(unit) }
            if !isSinglePiece { return .pieces(unit ?? image.unit(for: [blob.digest])) }
        }
        guard isSinglePiece, let number = image.blobs.firstIndex(where: { $0.digest == blob.digest }) else {
            return nil
        }
        return cluster.partTable.part(number, of: id).map { .part($0) }
    }

    /// The layer under its key if it has one, and otherwise as a part of its image. Throws if the repository does not
    /// serve it to this client.
    private func unit(
        of blob: Descriptor, in image: MirrorImageTable.Image, mayHaveKey: Bool, _ client: RegistryClient
    ) async throws -> LayerExchange.Unit {
        var config: [UInt8]? = mayHaveKey ? await dependencies.disk.run { self.cachedConfig(of: image) } : nil
        if mayHaveKey, config == nil {
            config = try await client.blob(image.blobs[0], of: image.repository, limit: OCILimits.maxConfigSize)
        }
        let layer: OCIImage.Layer? = image.tarLayers(config).first { $0.descriptor.digest == blob.digest }
        var unit: LayerExchange.Unit = image.unit(for: [blob.digest])
        if layer == nil, blob.size <= LayerPieces.size { return unit }
        // Without ranges, the sample would cost each node the whole layer.
        let sample = Monitor<[UInt8]>([])
        unit.ignoresRanges = try await client.blobRange(
            blob.digest, of: image.repository, range: LayerKey.sampleRange(ofSize: blob.size), totalSize: blob.size,
            needsRange: true
        ) { bytes in
            sample.withLock { $0.append(contentsOf: bytes) }
            return .continue
        }.isRangeIgnored
        guard let layer, !unit.ignoresRanges else { return unit }
        return LayerExchange.Unit(
            blob, key: LayerKey(host: image.repository.registry, layer, sample: sample.withLock { $0 }))
    }

    // MARK: - Cached layers

    /// Announces an image's cached layers under their keys, and under the image's for peers that cannot derive those.
    func shareLayers(of id: WireID) async {
        guard let image = imageTable.withLock({ $0.image(named: id) }) else { return }
        let cache: BlobCache = dependencies.cache
        let cached: [Descriptor] = image.largeLayers.filter { cache.has($0.digest, size: $0.size) }
        guard !cached.isEmpty else { return }
        await dependencies.disk.run { [self] in
            // Otherwise an older list of layers could replace a newer one.
            announcing.withLock { _ in
                let own: [Descriptor] = image.layers.filter { cache.isKnown($0.digest, in: image.repository.name) }
                if own.contains(where: { $0.size > LayerPieces.size }) { share(image.unit(for: own.map(\.digest))) }
                for layer in image.tarLayers(cachedConfig(of: image)) {
                    let blob: Descriptor = layer.descriptor
                    guard cached.contains(blob), own.contains(blob),
                        let sample = sample(of: blob, for: image.repository)
                    else { continue }
                    share(
                        LayerExchange.Unit(blob, key: LayerKey(host: image.repository.registry, layer, sample: sample)))
                }
            }
        }
    }

    func share(_ unit: LayerExchange.Unit) {
        if let provider = CachedLayerProvider(unit, of: self) { dependencies.cluster?.partTable.add(provider) }
    }

    /// It blocks.
    private func cachedConfig(of image: MirrorImageTable.Image) -> [UInt8]? {
        let config: Descriptor = image.blobs[0]
        guard config.size <= OCILimits.maxConfigSize else { return nil }
        return cachedBytes(0..<config.size, of: config).flatMap { SHA256.hash($0) == config.digest ? $0 : nil }
    }

    /// Releases up to 0.3.0 recorded no origin on a node without peers. A repository becomes the origin of such a blob by
    /// serving its middle and its end. Otherwise the blob is downloaded again.
    func learnOrigin(of blob: Descriptor, from repository: Reference, _ access: MirrorAccess) async {
        let cache: BlobCache = dependencies.cache
        guard await dependencies.disk.run({ cache.repositories(of: blob.digest).isEmpty }) else { return }
        for range in [blob.size / 2, blob.size].map(LayerKey.sampleRange) where !range.isEmpty {
            guard
                let served = try? await access.client.blob(blob, range: range, of: repository, bypassingCaches: false),
                await dependencies.disk.run({ self.cachedBytes(range, of: blob) }) == served
            else { return }
        }
        await dependencies.disk.run {
            _ = tolerating("cannot record the origin of a mirrored blob") {
                try cache.note(blob.digest, in: repository.name)
            }
        }
    }

    /// The bytes that a repository must serve for the right to a cached layer. Nil if no sample gives it that right,
    /// because of the policy, or because the layer came from another registry. It blocks.
    private func sample(of blob: Descriptor, for repository: Reference) -> [UInt8]? {
        guard let origin = dependencies.cache.origin(of: blob.digest, at: repository.registry),
            [origin, repository.name].allSatisfy(dependencies.sharing.sharesLayers),
            let sample = cachedBytes(LayerKey.sampleRange(ofSize: blob.size), of: blob)
        else { return nil }
        // Pages that a power cut has lost read as zeros, and anyone could guess such a sample.
        let mayBeTorn: Bool = sample.count(where: { $0 == 0 }) >= sample.count / 2
        if mayBeTorn, dependencies.cache.open(blob.digest, size: blob.size, trust: Self.diskTrust) == nil { return nil }
        return sample
    }

    private func cachedBytes(_ range: Range<UInt64>, of blob: Descriptor) -> [UInt8]? {
        dependencies.cache.unverifiedFile(blob.digest).flatMap { MirrorBytes.read(range, of: $0) }
    }

    // MARK: - For pulls

    func piece(
        _ range: Range<UInt64>, of blob: Descriptor, in repository: Reference, mayWait: Bool, fetcher: PieceFetcher
    ) async -> [UInt8]? {
        let cache: BlobCache = dependencies.cache
        let disk: WorkQueue = dependencies.disk
        if mayWait, let running = downloads.running(blob.digest), running.download.repository == repository.name,
            running.download.blob.size == blob.size
        {
            var offset: UInt64 = 0
            // The download reports its own failure.
            while let (file, end) = try? await running.bytes(from: offset, within: Self.timeout) {
                if end >= range.upperBound { return await disk.run { MirrorBytes.read(range, of: file) } }
                offset = end
            }
        }
        guard cache.has(blob.digest, size: blob.size) else { return nil }
        if await disk.run({ cache.origin(of: blob.digest, at: repository.registry) }) != repository.name {
            guard let sample = await disk.run({ self.sample(of: blob, for: repository) }) else { return nil }
            if !imageTable.withLock({ $0.has(blob.digest, in: repository) }) {
                let served = try? await fetcher.piece(LayerKey.sampleRange(ofSize: blob.size), of: blob, in: repository)
                guard served == sample else { return nil }
                await note(blob.digest, in: repository)
            }
        }
        guard let lease = await open(blob.digest, size: blob.size, trust: Self.diskTrust) else { return nil }
        return await disk.run { MirrorBytes.read(range, of: lease.file) }
    }
}

extension MirrorImageTable.Image {
    /// The sample of a smaller layer would cost about as much as the layer.
    fileprivate var largeLayers: [Descriptor] { layers.filter { $0.size > BlobCache.smallSize } }

    fileprivate func unit(for wanted: [Digest]) -> LayerExchange.Unit {
        LayerExchange.Unit(name: manifest, key: key, layers: layers, missing: wanted)
    }

    /// Empty unless this is a container image.
    fileprivate func tarLayers(_ config: [UInt8]?) -> [OCIImage.Layer] {
        config.flatMap { try? OCIImage(manifest: Manifest(config: blobs[0], layers: layers), config: $0) }?.layers ?? []
    }
}
