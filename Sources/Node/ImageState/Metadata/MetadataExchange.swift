import ChunkCore
import Cluster
import Concurrency
import Fetching
import ImageFormat
import Integrity
import LazyIndex
import LinuxSystem
import OCISpec
import RegistryClient
import Synchronization

/// The lazy index with which a node has mounted an image, as it is stored and sent to peers. It holds the attestations;
/// the other parts are with the layers.
package struct IndexDocument: Codable, Sendable {
    package struct Layer: Codable, Sendable {
        package let diffID: Digest
        /// The digest of the compressed layer, which its places belong to.
        let compressed: Digest
        package var parts: LazyIndex.Layer
        package let attestation: String

        package var pair: LayerPair { LayerPair(stored: compressed, content: diffID) }

        package init(_ layer: OCIImage.Layer, _ parts: LazyIndex.Layer, attestation: [UInt8]) {
            (diffID, compressed, self.parts) = (layer.diffID, layer.descriptor.digest, parts)
            self.attestation = String(decoding: attestation, as: UTF8.self)
        }

        enum CodingKeys: String, CodingKey {
            case diffID = "archive"
            case compressed, parts
            case attestation = "voucher"
        }
    }

    package static let maxBytes: Int = 4 << 20
    /// The parts that peers request, in the order of their numbers.
    private static let kinds: [LazyIndex.Kind] = [.headers, .chunks, .checkpoints]

    package var layers: [Layer]

    package init(layers: [Layer] = []) { self.layers = layers }

    package var index: LazyIndex {
        LazyIndex(layers: Dictionary(layers.map { ($0.diffID, $0.parts) }) { first, _ in first })
    }

    /// The document with the places that a store has for its layers. It blocks.
    func withCheckpoints(in content: ContentStore) -> IndexDocument {
        var copy: IndexDocument = self
        for (number, layer) in layers.enumerated() {
            guard let named: Descriptor = layer.parts.checkpoints else { continue }
            let bytes: [UInt8]? = tolerating("cannot read gzip checkpoints") {
                try content.checkpoints(of: layer.pair)?.contents(limit: LazyIndex.Kind.checkpoints.limit)
            }
            copy.layers[number].parts.checkpoints = bytes.flatMap { bytes in
                guard let size = GzipCheckpoints.tableSize(Array(bytes.prefix(GzipCheckpoints.headSize))),
                    GzipCheckpoints(decoding: Array(bytes.prefix(size))) != nil
                else { return nil }
                return Descriptor(mediaType: named.mediaType, digest: SHA256.hash(bytes), size: UInt64(bytes.count))
            }
        }
        return copy
    }

    /// The number on the wire of a part of the layer at `position`.
    package static func number(of kind: LazyIndex.Kind, at position: Int) -> Int? {
        kinds.firstIndex(of: kind).map { MetadataDocument.firstIndexPart + position * kinds.count + $0 }
    }

    package func part(_ number: Int) -> (layer: Layer, kind: LazyIndex.Kind)? {
        let (position, kind): (Int, Int) = (number - MetadataDocument.firstIndexPart)
            .quotientAndRemainder(dividingBy: Self.kinds.count)
        return kind >= 0 && layers.indices.contains(position) ? (layers[position], Self.kinds[kind]) : nil
    }
}

/// What a repository had for an image: its access trace, or none.
package struct TraceDocument: Codable, Sendable {
    /// A trace may be attached at any time, so a repository's answer counts only for this long, on all nodes together.
    package static let lifetime: Duration = .seconds(600)
    /// JSON escapes the trace's line ends and quotes.
    package static let maxBytes: Int = 2 * AccessTrace.maxBytes + 1024

    /// SHA-256 of the repository's name.
    package let repository: Digest
    package var secondsLeft: Int64
    package let trace: String?

    package static func id(of repository: Reference) -> Digest { SHA256.hash(Array(repository.name.utf8)) }
}

/// Gives peers the config, lazy index and access traces of images, and gets them from peers:
/// docs/internals/formats/peer-protocol.md, "Metadata among peers". Thread-safe.
package final class MetadataExchange: Sendable {
    /// Limit of traces in memory: 64 × 2 MiB = 128 MiB at worst, and a few KiB each as a rule.
    private static let maxTraces: Int = 64
    /// When it is reached, all are forgotten, and peers get those documents once the image is open.
    private static let maxClaims: Int = 4096
    /// Nothing is shared under it.
    private static let noKey: ImageKey = .random()

    package let cluster: ClusterNode
    private let content: ContentStore
    private let disk: WorkQueue
    private let gate: GateClient
    private let traces: Mutex<[Digest: (document: TraceDocument, end: ContinuousClock.Instant)]> = Mutex([:])
    /// The index that peers last asked about, since they ask for many parts of it in a row.
    private let served: Mutex<(image: Digest, index: IndexDocument)?> = Mutex(nil)
    /// For each image that has not joined its peers, the key of the request whose documents are stored.
    private let claims: Mutex<[Digest: ImageKey]> = Mutex([:])
    private let isLearning: Atomic<Bool> = Atomic(false)

    package init(cluster: ClusterNode, content: ContentStore, disk: WorkQueue, gate: GateClient) {
        (self.cluster, self.content, self.disk, self.gate) = (cluster, content, disk, gate)
    }

    // MARK: - Keys

    /// The name of the image's documents for this request. One without a key of its own has that of the open image.
    package func name(of manifest: ResolvedManifest) -> Digest {
        (key(of: manifest) ?? Self.noKey).name(of: manifest.digest)
    }

    private func key(of manifest: ResolvedManifest) -> ImageKey? {
        manifest.key ?? cluster.images.key(of: manifest.digest)
    }

    /// Documents are stored by the manifest's digest, and anyone can pull a copy of a manifest. So they are served under
    /// one key only: that of the open image, or else that of the latest claim.
    private func isOwner(_ key: ImageKey, of image: Digest) -> Bool {
        (cluster.images.key(of: image) ?? claims.withLock { $0[image] }) == key
    }

    /// Removes what a request with another key has stored of an image that has not joined its peers.
    /// - Parameter write: runs if the documents are now those of this key. It may block.
    package func claim(_ image: Digest, for key: ImageKey, write: @escaping @Sendable () -> Void = {}) async {
        await disk.run { [self] in
            let joined: ImageKey? = cluster.images.key(of: image)
            claims.withLock { claims in
                if joined == nil, claims[image] != key {
                    for kind in [ContentStore.Kind.lazy, .keys, .trace] { content.remove(kind, image) }
                    served.withLock { $0 = nil }
                    if claims.count >= Self.maxClaims { claims = [:] }
                    claims[image] = key
                }
                if (joined ?? key) == key { write() }
            }
        }
    }

    /// Notes that an image has joined its peers, after which its own key decides.
    package func endClaim(of image: Digest) { claims.withLock { $0[image] = nil } }

    // MARK: - Announcing

    /// Begins or continues to share an image's metadata.
    package func share(_ manifest: ResolvedManifest) {
        guard let key: ImageKey = key(of: manifest) else { return }
        share(manifest.digest, manifest: manifest.bytes, as: key, of: manifest.reference)
    }

    package func share(_ image: Digest, manifest bytes: [UInt8], as key: ImageKey, of repository: Reference) {
        guard let document = try? OCIJSON.decode(Manifest.self, from: bytes) else { return }
        // Other manifests can name the config of another image, without having it.
        let config: Digest? =
            ImageManifest.isOCI(document) && ImageManifest.needsConfig(bytes) ? document.config.digest : nil
        let name: Digest = key.name(of: image)
        cluster.metadata.shareMetadata(
            of: name, key: key.wireKey ?? ManifestKey(manifest: bytes), repository: repository.name
        ) { [weak self] number in
            // Traces in memory are kept by name.
            func mayServe() -> Bool {
                number == MetadataDocument.trace.rawValue || self?.isOwner(key, of: image) == true
            }
            guard mayServe(), let bytes = await self?.document(number, of: image, named: name, config: config),
                mayServe()
            else { return nil }
            return tolerating("cannot serve metadata to a peer") { try File.sealed(name: "metadata", bytes) }
        }
    }

    /// Announces the stored documents of an OCI image.
    package func announce(_ manifest: ResolvedManifest) async {
        guard let key: ImageKey = key(of: manifest) else { return }
        share(manifest)
        let (name, isOwn): (Digest, Bool) = (key.name(of: manifest.digest), isOwner(key, of: manifest.digest))
        let hasConfig: Bool = !manifest.isModel || FileList.needsConfig(manifest: manifest.bytes)
        cluster.metadata.resolve(.config, of: name, isHere: isOwn && hasConfig)
        let hasIndex: Bool = await disk.run { [content] in content.existing(.lazy, manifest.digest) != nil }
        cluster.metadata.resolve(.index, of: name, isHere: isOwn && hasIndex)
    }

    // MARK: - Config

    /// The config of a public image from a peer, verified. The caller stores it, or gets it elsewhere, and then resolves it.
    package func config(_ part: Descriptor, of image: Digest, isLastResort: Bool = false) async -> [UInt8]? {
        guard part.size <= OCILimits.maxConfigSize else { return nil }
        await cluster.metadata.seekMetadata(.config, of: image, isFirst: true)
        var search: MetadataSearch = MetadataSearch(
            cluster.metadata, for: .config, of: image, limit: Int(part.size), mayWait: !isLastResort)
        while let (peer, bytes) = await search.next() {
            if SHA256.hash(bytes) == part.digest { return bytes }
            cluster.metadata.noteWrongMetadata(of: image, from: peer)
        }
        return nil
    }

    // MARK: - Index

    package func storedIndex(of image: Digest) async -> IndexDocument? { await disk.run { self.readIndex(of: image) } }

    private func readIndex(of image: Digest) -> IndexDocument? {
        content.contents(.lazy, image, limit: IndexDocument.maxBytes)
            .flatMap { try? OCIJSON.decode(IndexDocument.self, from: $0) }
    }

    /// Changes the layers of the index that is stored for peers. If that fails, they ask other sources.
    package func updateIndex(
        of manifest: ResolvedManifest, _ change: @escaping @Sendable ([IndexDocument.Layer]) -> [IndexDocument.Layer]
    ) async {
        guard let key: ImageKey = key(of: manifest) else { return }
        await claim(manifest.digest, for: key) { [self, image = manifest.digest] in
            let index = IndexDocument(layers: change(readIndex(of: image)?.layers ?? []))
            guard let bytes = try? OCIJSON.encode(index), bytes.count <= IndexDocument.maxBytes else { return }
            tolerating("cannot store a lazy index") { try content.write(.lazy, image, bytes) }
        }
        served.withLock { $0 = nil }
    }

    // MARK: - Trace

    /// Notes what a repository has for an image. `trace` is nil when it has none.
    package func note(
        _ trace: AccessTrace?, of manifest: ResolvedManifest, in repository: Reference, validFor lifetime: Duration
    ) {
        let image: Digest = name(of: manifest)
        let document: TraceDocument = TraceDocument(
            repository: TraceDocument.id(of: repository), secondsLeft: 0,
            trace: trace.map { String(decoding: $0.encoded(), as: UTF8.self) })
        traces.withLock { traces in
            traces = traces.filter { .now < $0.value.end }
            if traces.count >= Self.maxTraces, let oldest = traces.min(by: { $0.value.end < $1.value.end }) {
                traces[oldest.key] = nil
            }
            traces[image] = (document, .now + lifetime)
        }
        cluster.metadata.resolve(.trace, of: image, isHere: true, validFor: lifetime)
    }

    /// Withdraws what this node knew of an image's trace.
    package func forgetTrace(of manifest: ResolvedManifest) {
        let image: Digest = name(of: manifest)
        traces.withLock { $0[image] = nil }
        cluster.metadata.resolve(.trace, of: image, isHere: false)
    }

    /// What a peer has recently learned of an image's trace, checked against the image; nil when no peer knows.
    package func trace(
        of manifest: ResolvedManifest, isLastResort: Bool = false
    ) async -> (trace: AccessTrace?, validFor: Duration)? {
        let name: Digest = name(of: manifest)
        await cluster.metadata.seekMetadata(.trace, of: name, isFirst: isLastResort)
        var search: MetadataSearch = MetadataSearch(
            cluster.metadata, for: .trace, of: name, limit: TraceDocument.maxBytes, mayWait: !isLastResort)
        while let (peer, bytes) = await search.next() {
            do {
                let document: TraceDocument = try OCIJSON.decode(TraceDocument.self, from: bytes)
                guard document.repository == TraceDocument.id(of: manifest.reference), document.secondsLeft > 0 else {
                    continue
                }
                let trace: AccessTrace? = try document.trace.map { try AccessTrace(decoding: Array($0.utf8)) }
                if let trace, !Self.matches(trace, manifest) { continue }
                return (trace, min(.seconds(document.secondsLeft), TraceDocument.lifetime))
            } catch {
                cluster.metadata.noteWrongMetadata(of: name, from: peer)
            }
        }
        return nil
    }

    // MARK: - Learned trace

    /// Whether learned traces are recorded, requested and served.
    package var sharesLearnedTraces: Bool {
        get { isLearning.load(ordering: .relaxed) }
        set { isLearning.store(newValue, ordering: .relaxed) }
    }

    /// Nil when there is none, or it is damaged or does not match the image.
    package func storedLearnedTrace(of manifest: ResolvedManifest) async -> AccessTrace? {
        await storedLearnedTrace(of: manifest.digest).flatMap { Self.matches($0, manifest) ? $0 : nil }
    }

    /// The file is parsed before it is served, since a peer avoids a node that sends a torn one.
    package func storedLearnedTrace(of image: Digest) async -> AccessTrace? {
        await disk.run { [content] in
            tolerating("cannot read a learned trace", mayBeMissing: true) {
                try AccessTrace(decoding: content.file(.trace, image).contents(limit: LearnedTrace.maxBytes))
            }
        }
    }

    /// Stores a trace for peers. If that fails, they ask other nodes.
    package func store(learned trace: AccessTrace, of manifest: ResolvedManifest) async {
        let isStored: Bool = await disk.run { [content] in
            (tolerating("cannot store a learned trace") { try content.write(.trace, trace.image, trace.encoded()) })
                != nil
        }
        if isStored { announceLearnedTrace(of: manifest) }
    }

    package func announceLearnedTrace(of manifest: ResolvedManifest) {
        // The image may have got another key since its recording began.
        var open: ResolvedManifest = manifest
        open.key = cluster.images.key(of: manifest.digest) ?? manifest.key
        guard !cluster.metadata.has(.learnedTrace, of: name(of: open)) else { return }
        share(open)
        cluster.metadata.resolve(.learnedTrace, of: name(of: open), isHere: true)
    }

    /// The first learned trace of a peer that matches the image. No peer is waited for.
    package func learnedTrace(of manifest: ResolvedManifest) async -> AccessTrace? {
        await learnedTrace(of: name(of: manifest)) { Self.matches($0, manifest) }
    }

    /// One peer's learned trace, if it matches the image.
    package func learnedTrace(of manifest: ResolvedManifest, from peer: NodeName) async -> AccessTrace? {
        share(manifest)
        await cluster.metadata.seekMetadata(.learnedTrace, of: name(of: manifest), isFirst: true)
        let bytes: [UInt8]? = await cluster.metadata.metadataPart(
            MetadataDocument.learnedTrace.rawValue, size: LearnedTrace.maxBytes, of: name(of: manifest), from: peer)
        return bytes.flatMap { try? AccessTrace(decoding: $0) }.flatMap { Self.matches($0, manifest) ? $0 : nil }
    }

    /// - Parameter image: the `name` of its documents.
    package func learnedTrace(of image: Digest, where isUsable: @Sendable (AccessTrace) -> Bool) async -> AccessTrace? {
        await cluster.metadata.seekMetadata(.learnedTrace, of: image, isFirst: false)
        var search: MetadataSearch = MetadataSearch(
            cluster.metadata, for: .learnedTrace, of: image, limit: LearnedTrace.maxBytes, mayWait: false)
        while let (peer, bytes) = await search.next() {
            guard let trace = try? AccessTrace(decoding: bytes) else {
                cluster.metadata.noteWrongMetadata(of: image, from: peer)
                continue
            }
            if isUsable(trace) { return trace }
        }
        return nil
    }

    /// A peer with another index of a layer may count other chunks.
    private static func matches(_ trace: AccessTrace, _ manifest: ResolvedManifest) -> Bool {
        (try? trace.check(image: manifest.digest, blobs: try manifest.traceBlobs())) != nil
    }

    // MARK: - For peers

    /// What has a digest is hashed first: this node's copy of a layer may be damaged, or from another index.
    private func document(_ number: Int, of image: Digest, named name: Digest, config: Digest?) async -> [UInt8]? {
        switch MetadataDocument(rawValue: number) {
        case .config:
            guard let config else { return nil }
            return await disk.run { [content] in content.verified(.config, config, limit: OCILimits.maxConfigSize) }
        case .index:
            // The index goes with its image.
            guard await disk.run({ [content] in content.existing(.lazy, image) != nil }) else { return nil }
            return await servedIndex(of: image).flatMap { try? OCIJSON.encode($0) }
        case .trace:
            guard let known = traces.withLock({ $0[name] }), .now < known.end else { return nil }
            var document: TraceDocument = known.document
            document.secondsLeft = (known.end - .now).components.seconds
            return try? OCIJSON.encode(document)
        case .learnedTrace: return sharesLearnedTraces ? await storedLearnedTrace(of: image)?.encoded() : nil
        case .layerKeys:
            return await disk.run { [content] in content.contents(.keys, image, limit: KeysDocument.maxBytes)
            }
        case nil: return await part(number, of: image)
        }
    }

    /// The stored index with the places that this node has. They may be from a full pull or another index, or be gone.
    private func servedIndex(of image: Digest) async -> IndexDocument? {
        if let known: IndexDocument = served.withLock({ $0?.image == image ? $0?.index : nil }) { return known }
        guard let stored: IndexDocument = await storedIndex(of: image) else { return nil }
        let index: IndexDocument = await disk.run { [content] in stored.withCheckpoints(in: content) }
        served.withLock { $0 = (image, index) }
        return index
    }

    private func part(_ number: Int, of image: Digest) async -> [UInt8]? {
        guard let (layer, kind) = await servedIndex(of: image)?.part(number), let part = layer.parts[kind] else {
            return nil
        }
        let file: File? =
            switch kind {
            case .headers:
                await toleratingAbsence("cannot open a layer's tar metadata") {
                    try await gate.layerHeaders(layer.diffID)
                }
            case .chunks:
                await toleratingAbsence("cannot open a chunk index") { try await gate.layerIndex(layer.diffID) }
            case .checkpoints: await disk.run { [content] in content.checkpoints(of: layer.pair) }
            case .attestation: nil
            }
        let bytes: [UInt8]? = await disk.run {
            (tolerating("cannot read a metadata file") { try file?.contents(limit: kind.limit) }).flatMap {
                SHA256.hash($0) == part.digest ? $0 : nil
            }
        }
        if bytes == nil { served.withLock { $0 = nil } }
        return bytes
    }
}
