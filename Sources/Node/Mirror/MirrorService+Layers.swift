import ChunkCore
import Cluster
import Concurrency
import Downloads
import HTTPTransfer
import Integrity
import LinuxSystem
import OCISpec
import RegistryClient
import Synchronization

// Shares layers with peers and with this node's pulls.
extension MirrorService: LocalBlobs {
    /// Limit of the wait for a layer's sample.
    private static let timeout: Duration = .seconds(10)

    // MARK: - Downloads

    /// The key under which a pull would divide the blob with peers. Nil if it is not shared, or is private and
    /// has no sample.
    func name(of request: BlobRequest) async -> (key: LayerKey, ignoresRanges: Bool)? {
        guard let image = request.image, let sharing = image.sharing else { return nil }
        if let key = recordedKey(of: request) { return (key, false) }
        var sampled: (key: LayerKey?, ignoresRanges: Bool)?
        if dependencies.spools.keepsPieces, image.largeLayers.contains(where: { $0.digest == request.blob.digest }) {
            sampled = try? await withTimeout(Self.timeout) {
                try await self.sampledKey(of: request.blob, in: image, request.access)
            }
        }
        let key: LayerKey? = sampled?.key ?? (sharing.isPublic ? image.secret.key(of: request.blob.digest) : nil)
        return key.map { ($0, sampled?.ignoresRanges == true) }
    }

    /// The key that all images with this layer have, or else that of a private image's blob. Throws if the repository does
    /// not serve the layer to this client.
    private func sampledKey(of blob: Descriptor, in image: MirrorImageTable.Image, _ access: MirrorAccess)
        async throws -> (key: LayerKey?, ignoresRanges: Bool)
    {
        let client = access.client
        let mayHaveKey: Bool = dependencies.sharing.sharesLayers(of: image.repository.name)
        var config: [UInt8]? = mayHaveKey ? await dependencies.disk.run { self.cachedConfig(of: image) } : nil
        if mayHaveKey, config == nil {
            config = try await client.blob(image.blobs[0], of: image.repository, limit: OCILimits.maxConfigSize)
        }
        let layer: OCIImage.Layer? = image.tarLayers(config).first { $0.descriptor.digest == blob.digest }
        let isPublic: Bool = image.sharing?.isPublic == true
        if layer == nil, isPublic, blob.size <= LayerPieces.size { return (nil, false) }
        let listed: Descriptor = image.layers.first { $0.digest == blob.digest } ?? blob
        guard let bytes = try await Self.sample(of: listed, in: image.repository, client) else { return (nil, true) }
        await keyRecorder(access, image.repository)?.note(blob.digest, .sample(bytes))
        guard let layer else { return (isPublic ? nil : image.secret.key(of: blob.digest, sample: bytes), false) }
        return (LayerKey(host: image.repository.registry, layer, sample: bytes), false)
    }

    /// Nil if the registry ignores ranges, where the sample would cost each node the whole layer.
    static func sample(of blob: Descriptor, in repository: Reference, _ client: RegistryClient) async throws -> [UInt8]?
    {
        let sample = Monitor<[UInt8]>([])
        let result = try await client.blobRange(
            blob.digest, of: repository, range: LayerKey.sampleRange(of: blob), totalSize: blob.size, needsRange: true
        ) { bytes in
            sample.withLock { $0.append(contentsOf: bytes) }
            return .continue
        }
        return result.isRangeIgnored ? nil : sample.withLock { $0 }
    }

    // MARK: - Cached blobs

    /// Announces an image's cached blobs under their keys. Those of a public image also have one that takes no sample.
    /// Only a pull during an outage asks for a small layer under a key with a sample.
    func shareBlobs(of manifest: Digest) async {
        guard dependencies.cluster != nil, let image = imageTable.withLock({ $0[manifest] }),
            let sharing = image.sharing
        else { return }
        let cache: BlobCache = dependencies.cache
        let (own, layers): ([Descriptor], [OCIImage.Layer]) = await dependencies.disk.run { [self] in
            let own: [Descriptor] = image.blobs.filter {
                cache.stored($0) != nil && cache.isKnown($0.digest, in: image.repository.name)
                    && opensCachedCopy(of: $0, to: image)
            }
            return (own, own.isEmpty ? [] : image.tarLayers(cachedConfig(of: image)))
        }
        let hasLayerKeys: Bool = dependencies.sharing.sharesLayers(of: image.repository.name)
        for blob in own {
            if sharing.isPublic {
                share(blob, key: image.secret.key(of: blob.digest))
            } else if image.layers.contains(blob),
                !hasLayerKeys || !layers.contains(where: { $0.descriptor == blob }),
                let sample = await cachedSample(LayerKey.sampleRange(of: blob), of: blob)
            {
                share(blob, key: image.secret.key(of: blob.digest, sample: sample))
            }
        }
        for layer in layers where own.contains(layer.descriptor) {
            guard let sample = await sample(of: layer.descriptor, for: image.repository) else { continue }
            share(layer.descriptor, key: LayerKey(host: image.repository.registry, layer, sample: sample))
        }
    }

    func share(_ blob: Descriptor, key: LayerKey) {
        if let parts = StoredParts(blob, key: key, in: sharedStore) {
            dependencies.cluster?.partTable.add(parts)
        }
    }

    /// Withdraws the names that come from a public image's manifest.
    func withdraw(_ image: MirrorImageTable.Image) {
        guard image.sharing?.isPublic == true else { return }
        for blob in image.blobs {
            let key: LayerKey = image.secret.key(of: blob.digest)
            dependencies.cluster?.partTable.remove(.layers(key.name, key: key.key), of: sharedStore)
        }
    }

    /// It blocks.
    func cachedConfig(of image: MirrorImageTable.Image) -> [UInt8]? {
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
    /// because of the policy, or because the layer came from another registry.
    private func sample(of blob: Descriptor, for repository: Reference) async -> [UInt8]? {
        let cache: BlobCache = dependencies.cache
        guard let origin = await dependencies.disk.run({ cache.origin(of: blob.digest, at: repository.registry) }),
            [origin, repository.name].allSatisfy(dependencies.sharing.sharesLayers)
        else { return nil }
        return await cachedSample(LayerKey.sampleRange(ofSize: blob.size), of: blob)
    }

    func cachedSample(_ range: Range<UInt64>, of blob: Descriptor) async -> [UInt8]? {
        let sample: [UInt8]? = await dependencies.disk.run { self.cachedBytes(range, of: blob) }
        // Pages that a power cut has lost read as zeros, and anyone could guess such a sample.
        guard let sample, sample.count(where: { $0 == 0 }) >= sample.count / 2 else { return sample }
        return await dependencies.cache.stored(blob)?.verify() == true ? sample : nil
    }

    private func cachedBytes(_ range: Range<UInt64>, of blob: Descriptor) -> [UInt8]? {
        dependencies.cache.stored(blob)?.read(range)
    }

    // MARK: - For pulls

    func piece(_ number: Int, of blob: Descriptor, in repository: Reference, fetcher: PieceFetcher) async -> [UInt8]? {
        let cache: BlobCache = dependencies.cache
        guard let stored = cache.stored(blob),
            !fetcher.isForReportedImage || imageTable.withLock({ $0.opensToReportedImages(blob.digest) })
        else { return nil }
        if await dependencies.disk.run({ cache.origin(of: blob.digest, at: repository.registry) }) != repository.name {
            guard let sample = await sample(of: blob, for: repository) else { return nil }
            if !imageTable.withLock({ $0.has(blob.digest, in: repository) }) {
                let served = try? await fetcher.piece(LayerKey.sampleRange(ofSize: blob.size), of: blob, in: repository)
                guard served == sample else { return nil }
                await note(blob.digest, in: repository)
            }
        }
        guard await stored.verify() == true else { return nil }
        cache.noteUse(of: blob.digest)
        return await stored.piece(number)
    }
}

extension MirrorImageTable.Image {
    /// The sample of a smaller layer would cost about as much as the layer.
    fileprivate var largeLayers: [Descriptor] { layers.filter { $0.size > BlobCache.smallSize } }

    /// Empty unless this is a container image.
    func tarLayers(_ config: [UInt8]?) -> [OCIImage.Layer] {
        config.flatMap { try? OCIImage(manifest: Manifest(config: blobs[0], layers: layers), config: $0) }?.layers ?? []
    }
}
