import Catalogue
import ChunkCore
import Cluster
import Concurrency
import Integrity
import LinuxSystem
import OCISpec
import RegistryClient

/// Decides whether an image is public, and derives and stores the keys of private ones: docs/internals/access.md, "Keys".
/// Thread-safe.
package struct ImageKeys: Sendable {
    /// What the node knows without asking a repository.
    package struct Memory: Sendable {
        package var policy = SharingPolicy()
        package var table: ImageTable?
        /// The tar layers of joined images by their compressed digests, since sampling begins before the config is known.
        fileprivate var pairs: [Digest: LayerPair] = [:]
        /// The number of `pairs` after those of removed layers were last dropped.
        fileprivate var pairsInUse: Int = 0
    }

    /// Fewer pairs of removed layers are not worth a pass over all images.
    private static let sparePairs: Int = 128

    let node: ImageDependencies

    private var memory: Memory { node.keyMemory.withLock { $0 } }

    // MARK: - Public or private

    /// Nil when the image is not shared with peers. The repository that decides is `origin`, or else its best one.
    package func sharing(of manifest: ResolvedManifest, at origin: Reference? = nil) async -> SharingPolicy.Sharing? {
        // Visibility is recorded per image, and origins from the catalogue have no digest.
        let reference: Reference = (origin ?? manifest.reference).byDigest(manifest.digest)
        if let decided = manifest.sharing[reference.name] { return decided }
        // Peers know the layers of a subset as those of the whole image.
        return await sharing(
            of: reference, manifest.image.whole?.manifest ?? manifest.bytes,
            model: manifest.isModel ? manifest.document : nil)
    }

    func sharing(of image: Reference, _ manifest: [UInt8], model: Manifest?) async -> SharingPolicy.Sharing? {
        await memory.policy.sharing(of: image.name, manifest: manifest) {
            await node.registry.isAnonymous(image, model: model)
        }
    }

    // MARK: - For a request

    /// Begins to sample an image whose manifest has just arrived. Nil if nothing needs that.
    /// - Parameter image: by the manifest's digest.
    /// - Parameter reader: nil for that of `requester`.
    package func beginSampling(
        _ bytes: [UInt8], at image: Reference, by reader: Sampling.Reader? = nil, for requester: Requester? = nil
    ) async -> Sampling? {
        guard image.isInRegistry, !FileList.isModel(manifest: bytes), let digest = image.digest,
            let document = try? OCIJSON.decode(Manifest.self, from: bytes)
        else { return nil }
        let isStored: Bool = await isOnNode(digest)
        if reader == nil {
            guard node.cluster != nil, !isStored, await sharing(of: image, bytes, model: nil)?.isPublic == false else {
                return nil
            }
        } else {
            // Whatever the settings say, a pull must not borrow the credentials that the agent has stored.
            if memory.policy.policy(of: image.name) != .keyed, await node.registry.isAnonymous(image) { return nil }
            if isStored, !ImageManifest.isOCI(document), await !isHidden(digest) { return nil }
        }
        return await sampling(Self.sampled(in: document), at: image, by: reader ?? self.reader(for: requester))
    }

    /// The manifest with the key under which its request asks peers and the indexer. A model must have its file keys.
    package func keyed(_ requested: ResolvedManifest) async -> ResolvedManifest {
        guard node.cluster != nil, requested.key == nil else { return requested }
        var manifest: ResolvedManifest = requested
        var isPublic: Bool = true
        for origin in [manifest.request.reference, manifest.reference] {
            let sharing: SharingPolicy.Sharing? = await sharing(of: manifest, at: origin)
            manifest.sharing.updateValue(sharing, forKey: origin.name)
            guard let sharing else { return manifest }
            isPublic = isPublic && sharing.isPublic
        }
        if isPublic {
            manifest.key = .publicImage
        } else if await addsNothing(manifest) {
            manifest.key = await key(ofOpen: manifest)
        } else {
            manifest.sampling = await sampling(of: manifest)
            manifest.key = await derive(manifest)
        }
        return manifest
    }

    /// The keys of a private image's tar layers.
    package func keys(of layers: [OCIImage.Layer], in manifest: ResolvedManifest) async -> [LayerPair: LayerKey] {
        let origin: Reference = manifest.request.reference
        var found: Sampling? = manifest.sampling
        if found == nil {
            found = await sampling(layers.map(\.descriptor), at: origin, by: reader(for: manifest.request.requester))
        }
        let samples: [Digest: [UInt8]] = await found?.samples ?? [:]
        let pairs: [Digest: LayerPair] = memory.pairs
        var keys: [LayerPair: LayerKey] = [:]
        for layer in layers {
            let blob: Digest = layer.descriptor.digest
            let known = found?.recordedKey(of: blob) ?? (pairs[blob] == layer.pair ? found?.known[blob] : nil)
            keys[layer.pair] = known ?? samples[blob].map { LayerKey(host: origin.registry, layer, sample: $0) }
        }
        return keys
    }

    /// A native image's bootstrap and blobs, or all layers of another image.
    package static func sampled(in document: Manifest) -> [Descriptor] {
        document.layers.filter { $0.mediaType != MediaTypes.chunkIndex || ImageManifest.isOCI(document) }
    }

    private func reader(for requester: Requester?) -> Sampling.Reader {
        Sampling.Reader(node.registry.acting(for: requester), requester?.isExclusive == true ? .volume : .node)
    }

    private func sampling(of manifest: ResolvedManifest) async -> Sampling {
        if let running = manifest.sampling { return running }
        let blobs: [Descriptor] =
            manifest.isModel
            ? manifest.allLayers.filter { !$0.isFile }.map(\.descriptor) : Self.sampled(in: manifest.document)
        return await sampling(blobs, at: manifest.request.reference, by: reader(for: manifest.request.requester))
    }

    private func sampling(_ blobs: [Descriptor], at origin: Reference, by reader: Sampling.Reader) async -> Sampling {
        let pairs: [LayerPair] = node.keyMemory.withLock { memory in blobs.compactMap { memory.pairs[$0.digest] } }
        var repository: String?
        if case .node = reader.role { repository = origin.name }
        let usable: Set<Digest> = pairs.isEmpty ? [] : await usableLayers(besidesThoseOf: repository)
        var known: [Digest: LayerKey] = [:]
        for pair in pairs where usable.contains(pair.content) {
            guard let key = await recordedKey(of: pair, at: origin) else { continue }
            known[pair.stored] = key
            await reader.keys.note(pair.stored, .key(key, diffID: pair.content))
        }
        return Sampling(blobs, known: known, at: origin, by: reader, node)
    }

    private func recordedKey(of pair: LayerPair, at origin: Reference) async -> LayerKey? {
        await FileLedger(content: node.content, disk: node.disk).entries(of: pair.id)
            .last { $0.secret != nil && $0.repository.hasPrefix(origin.registry + "/") }?
            .secret.map(LayerKey.init(secret:))
    }

    private func derive(_ manifest: ResolvedManifest) async -> ImageKey {
        guard case .chunkd = manifest.content else {
            let layers: [OCIImage.Layer] = manifest.allLayers.filter { !$0.isFile }
            return Self.key(of: manifest, layers: await keys(of: layers, in: manifest)) ?? .random()
        }
        let samples: [Digest: [UInt8]] = await manifest.sampling?.samples ?? [:]
        let secret = LayerKey.ManifestSecret(host: manifest.request.reference.registry, manifest: manifest.bytes)
        let blobs: [Descriptor] = Self.sampled(in: manifest.document)
        let secrets: [Digest] = blobs.compactMap { blob in
            manifest.sampling?.recordedKey(of: blob.digest)?.secret
                ?? samples[blob.digest].map { secret.key(of: blob.digest, sample: $0).secret }
        }
        return secrets.count == blobs.count ? ImageKey(manifest: manifest.digest, layers: secrets) : .random()
    }

    /// Nil unless all layers and files have keys.
    private static func key(of manifest: ResolvedManifest, layers keys: [LayerPair: LayerKey]) -> ImageKey? {
        let layers: [OCIImage.Layer] = manifest.allLayers.filter { !$0.isFile || $0.descriptor.size > 0 }
        let secrets: [Digest] = layers.compactMap { layer in
            guard layer.isFile else { return keys[layer.pair]?.secret }
            // No node announces this ID.
            return manifest.fileKeys[layer.diffID].map { SHA256.hash(WireID.metadata(layer.diffID, key: $0).rawBytes) }
        }
        return secrets.count == layers.count ? ImageKey(manifest: manifest.digest, layers: secrets) : nil
    }

    // MARK: - For an image on this node

    /// The key under which peers get an image that is open, or is being opened. Nil if it is not shared. It takes no sample.
    ///
    /// A request that adds layers brings its own key, since an earlier one may have proven less.
    package func key(ofOpen manifest: ResolvedManifest) async -> ImageKey? {
        let joined: ImageKey? = node.cluster?.images.key(of: manifest.digest)
        let isUnchanged: Bool = await addsNothing(manifest)
        if isUnchanged, let joined { return joined }
        guard let sharing = await sharing(of: manifest) else { return nil }
        if sharing.isPublic { return .publicImage }
        if let own = manifest.key, own != .publicImage, !(own.isProvisional && isUnchanged) { return own }
        guard await isOnNode(manifest.digest) else { return .random() }
        if let joined, joined != .publicImage { return joined }
        if let stored = await storedKey(of: manifest.digest) { return stored }
        // Earlier releases have stored only the keys of layers and files.
        guard manifest.key == nil, case .oci = manifest.content, manifest.image.whole == nil else {
            return .random()
        }
        var keys: [LayerPair: LayerKey] = [:]
        for layer in manifest.allLayers where !layer.isFile {
            keys[layer.pair] = await recordedKey(of: layer.pair, at: manifest.reference)
        }
        return Self.key(of: manifest, layers: keys) ?? .random()
    }

    /// Samples a stored image with any credentials that the node has. Nil if that fails.
    package func deriveAgain(_ stored: ResolvedManifest) async -> ImageKey? {
        guard stored.key == nil, var whole: ResolvedManifest = Self.whole(stored) else { return nil }
        whole.sampling = await sampling(of: whole)
        let key: ImageKey = await derive(whole)
        return key.isProvisional ? nil : key
    }

    /// Records the key with which an image joins its peers, so that a restart needs no credentials.
    package func keep(_ key: ImageKey, of manifest: ResolvedManifest) async {
        if node.keyMemory.withLock({ $0.pairs.count > 2 * $0.pairsInUse + Self.sparePairs }) {
            await dropPairsOfRemovedLayers()
        }
        node.keyMemory.withLock { memory in
            for layer in manifest.storedLayers { memory.pairs[layer.descriptor.digest] = layer.pair }
        }
        let image: Digest = manifest.digest
        guard node.cluster?.images.key(of: image) != key, await storedKey(of: image) != key else { return }
        await node.disk.run { [content = node.content] in
            // That of a request which has failed must not outlast a full disk.
            content.remove(.key, image)
            guard case .derived(let secret) = key else { return }
            tolerating("cannot store the key of an image") { try content.write(.key, image, Array("\(secret)".utf8)) }
        }
    }

    private func storedKey(of image: Digest) async -> ImageKey? {
        await node.disk.run { [content = node.content] in
            content.contents(.key, image, limit: 256).flatMap { Digest(String(decoding: $0, as: UTF8.self)) }
                .map(ImageKey.derived)
        }
    }

    /// The image of which this is a holder's subset, or else the image itself.
    private static func whole(_ manifest: ResolvedManifest) -> ResolvedManifest? {
        guard let (bytes, config) = manifest.image.whole else { return manifest }
        return try? ResolvedManifest(
            digest: SHA256.hash(bytes), bytes: bytes, origins: manifest.origins, config: config)
    }

    // MARK: - What the node has

    /// The diff IDs of the layers that containerd would give any pull, or that the node has for its own use.
    /// - Parameter repository: its retained images count too.
    @ImageActor package func usableLayers(besidesThoseOf repository: String? = nil) -> Set<Digest> {
        guard let table: ImageTable = memory.table else { return [] }
        return Set(table.states.filter { !table.hides($0.key, from: repository ?? "") }.flatMap(\.value.names))
    }

    /// It may also drop those of an image that is still being opened, which costs a later pull its samples.
    @ImageActor private func dropPairsOfRemovedLayers() {
        let present: Set<Digest> = Set(memory.table?.states.flatMap(\.value.names) ?? [])
        node.keyMemory.withLock { memory in
            memory.pairs = memory.pairs.filter { present.contains($0.value.content) }
            memory.pairsInUse = memory.pairs.count
        }
    }

    @ImageActor package func isOnNode(_ image: Digest) -> Bool { memory.table?.states[image] != nil }

    @ImageActor private func isHidden(_ image: Digest) -> Bool { memory.table?.hides(image, from: "") == true }

    @ImageActor private func addsNothing(_ manifest: ResolvedManifest) -> Bool {
        guard let state = memory.table?.states[manifest.digest] else { return false }
        guard case .oci = manifest.content else { return true }
        return manifest.missingLayers.isEmpty && Set(state.names).isSuperset(of: manifest.keys.map(\.blob))
    }
}
