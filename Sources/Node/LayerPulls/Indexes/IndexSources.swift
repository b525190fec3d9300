import AgentTelemetry
import ChunkCore
import Cluster
import Concurrency
import ControlAPI
import Fetching
import HTTPTransfer
import ImageState
import Integrity
import LazyIndex
import Logging
import OCISpec
import RegistryClient
import Telemetry

/// A lazy index that a peer, the indexer or a repository has.
struct IndexSource: Sendable {
    /// Returns a part of a layer, verified.
    typealias Reader = @Sendable (_ diffID: Digest, _ kind: LazyIndex.Kind, _ part: Descriptor) async throws -> [UInt8]

    let name: String
    let index: LazyIndex
    /// Makes a reader for the parts that will be read.
    let reader: @Sendable (_ wanted: [Descriptor]) -> Reader

    /// Whether a further attestation costs no further request to a registry.
    var hasFreeAttestations: Bool { index.artifact == nil || index.isPacked }
}

/// The sources of lazy indexes, in the order in which they are asked.
package struct IndexSources: Sendable {
    /// What went wrong while sources were asked.
    struct Failures {
        /// A source that may have an index did not answer.
        var isRefused: Bool = false
        /// A source answered with something that is not an index.
        var isUnusable: Bool = false
        var isIndexerDown: Bool = false
    }

    private static let lookupsAtOnce: Int = 4
    /// The time that a pull for containers gives an index in a repository: this, and its size at `slowestRate` bytes
    /// per second. A full download needs no index.
    private static let indexTimeout: Duration = .seconds(10)
    private static let slowestRate: Double = 100_000

    private let dependencies: ImageDependencies
    /// Nil without an indexer. It is asked before any repository.
    private let indexer: IndexerClient?
    /// The repository where lazy indexes are looked for first.
    private let indexRepository: Reference?
    /// Nil without peers.
    package let exchange: MetadataExchange?
    package let lookups: LookupMemory = LookupMemory()

    package init(_ dependencies: ImageDependencies, indexer: IndexerClient? = nil, indexRepository: Reference? = nil) {
        self.dependencies = dependencies
        self.indexer = indexer
        self.indexRepository = indexRepository
        exchange = dependencies.cluster.map {
            MetadataExchange(
                cluster: $0, content: dependencies.content, disk: dependencies.disk, gate: dependencies.gate)
        }
    }

    /// Begins to list the referrers of an image that the node is about to pull with its own client.
    /// - Parameter image: by the manifest's digest.
    package func beginListing(of image: Reference) {
        guard let digest = image.digest else { return }
        lookups.earlyListings.begin(image) { [registry = dependencies.registry] () throws(RegistryError) in
            var search = IndexSearch(registry, for: digest, in: .ofImage(image))
            return try await search.list(overlapsTag: true).get()
        }
    }

    /// Whether the requested registry is trusted to have all of a file if it serves a part, as one does that verifies
    /// uploads. A tenant's own registry could serve the parts that the tenant knows. The model would then get the rest
    /// when the file's owner brings it to the node, which stores each file once.
    func trustsRegistry(of request: PullRequest) async -> Bool {
        let registry: String = request.reference.registry
        if !request.isForTenant || registry == indexRepository?.registry { return true }
        return await dependencies.registry.configuredRegistries().contains(registry)
    }

    /// The listing that is known without a further request.
    private func listing(of manifest: ResolvedManifest, in repository: Reference, isPull: Bool) async
        -> LookupMemory.Listing?
    {
        guard isPull else { return lookups.listing(of: manifest.digest, in: repository)?.listing }
        guard manifest.request.requester == nil else { return nil }
        let early = await lookups.earlyListings.take(repository.byDigest(manifest.digest))
        // The pull's credentials may have arrived since.
        if case .failure(let error) = early, error.code == .unauthorized { return nil }
        return early
    }

    /// Only for an image with an index, since a full download needs no trace.
    private func beginTrace(among listed: [Descriptor], of manifest: ResolvedManifest) {
        guard listed.contains(where: { LazyIndex.artifactTypes.contains($0.artifactType ?? "") }) else { return }
        let (registry, image) = (dependencies.registry(for: manifest), manifest.reference)
        lookups.earlyTraces.begin(image) { [digest = manifest.digest] () throws(RegistryError) in
            try await registry.trace(among: listed, of: digest, blobs: nil, in: image, priority: .prefetch)?.trace
        }
    }

    /// Passes indexes of an image to `use` until it returns true.
    /// - Parameter isPull: a pull begins, so no earlier listing counts: the index may have been made since.
    func visitIndexes(
        of manifest: ResolvedManifest, isPull: Bool, _ use: (IndexSource) async -> Bool
    ) async -> Failures {
        var failures: Failures = Failures()
        if await visitPeers(of: manifest, isLastResort: false, use) { return failures }
        let stored: IndexSource? = await indexerSource(of: manifest, &failures) {
            try await layers(of: manifest, at: $0)
        }
        if let stored, await use(stored) { return failures }
        // The Hub stores no indexes, and a request for one would count against its rate limit.
        if !manifest.indexOrigins[0].isInRegistry || !manifest.request.searchesRepositories { return failures }
        let published: Digest = manifest.publishedDigest
        let origins: [IndexSearch.Repository] = manifest.indexOrigins.map { origin in
            .ofImage(manifest.imageIndex.flatMap { $0.name == origin.name ? $0.withoutSelection : nil } ?? origin)
        }
        let first: [IndexSearch.Repository] = indexRepository.map { [.ofIndexer($0)] } ?? []
        for repository in first + origins {
            let reference: Reference = repository.reference
            var search: IndexSearch = IndexSearch(
                dependencies.registry(for: manifest), for: published, in: repository, trust: lookups.trust,
                listing: await listing(of: manifest, in: reference, isPull: isPull))
            if isPull, manifest.request.replaysTrace, manifest.request.requester == nil, published == manifest.digest,
                case .ofImage = repository, reference.name == manifest.reference.name,
                case .success(let found) = await search.list()
            {
                beginTrace(among: found.artifacts, of: manifest)
            }
            var isDone: Bool = false
            while !isDone, let index = await search.next() {
                let start: ContinuousClock.Instant = .now
                let isAwaited: Bool = isPull && manifest.request.inheritedLayers != nil
                isDone = await use(
                    source(index, in: reference, dependencies.registry(for: manifest), isAwaited: isAwaited))
                // The repository's other indexes would be as slow.
                if isAwaited, .now - start >= Self.indexTimeout { break }
            }
            if isPull, published == manifest.digest, let listing = search.listing {
                note(listing, of: manifest, in: reference)
            }
            if isDone { return failures }
            for error in search.errors { report(error, of: manifest, in: repository, &failures) }
        }
        return failures
    }

    private func note(_ listing: LookupMemory.Listing, of manifest: ResolvedManifest, in repository: Reference) {
        lookups.note(listing, of: manifest.digest, in: repository)
        // Peers learn this even from a node that only prefetches the image.
        guard repository.name == manifest.reference.name, let found = try? listing.get(),
            !found.artifacts.contains(where: { $0.artifactType == AccessTrace.mediaType })
        else { return }
        exchange?.note(nil, of: manifest, in: repository, validFor: TraceDocument.lifetime)
    }

    private func report(
        _ error: RegistryError, of manifest: ResolvedManifest, in repository: IndexSearch.Repository,
        _ failures: inout Failures
    ) {
        guard error.code != .cancelled else { return }
        dependencies.logger.warning(
            error.isRefusal ? "the lookup of a lazy index was refused" : "the lookup of a lazy index failed",
            metadata: [
                "image": "\(manifest.reference)", "repository": "\(repository.reference.name)",
                "reason": "\(error.reason)", "error": "\(error)",
            ])
        // A former repository of the image may refuse for good. And many registries deny access to a repository that
        // does not exist, as `indexer.repository` may not.
        let counts: Bool =
            switch repository {
            case .ofImage(let reference): reference.name == manifest.indexOrigins[0].name
            case .ofIndexer: error.code != .unauthorized
            }
        if !error.isRefusal { failures.isUnusable = true } else if counts { failures.isRefused = true }
    }

    /// - Parameter isAwaited: a pull for containers waits for it.
    private func source(
        _ index: LazyIndex, in repository: Reference, _ registry: RegistryClient, isAwaited: Bool
    ) -> IndexSource {
        IndexSource(name: "\(index.artifact.map { repository.byDigest($0.digest) } ?? repository)", index: index) {
            wanted in
            let reader = IndexPartReader(index, wanted: wanted, in: repository, registry)
            let timeout: Duration =
                Self.indexTimeout + .seconds(wanted.reduce(0) { $0 + Double(min($1.size, 1 << 30)) } / Self.slowestRate)
            let start: ContinuousClock.Instant = .now
            let late = RegistryError(.unreachable, "\(repository.name) did not deliver a lazy index within \(timeout)")
            return { _, kind, part in
                let bytes: [UInt8] =
                    if isAwaited {
                        try await RegistryClient.$retriesEnd.withValue(start + Self.indexTimeout) {
                            try await withTimeout(start + timeout - .now, throwing: late) {
                                try await reader.read(part, limit: kind.limit)
                            }
                        }
                    } else { try await reader.read(part, limit: kind.limit) }
                dependencies.metrics.imageParts["registry"].increment(by: part.size)
                return bytes
            }
        }
    }

    /// What the indexer has of these layers from other images.
    func indexerSource(
        ofLayers layers: [OCIImage.Layer], in manifest: ResolvedManifest, _ failures: inout Failures
    ) async -> IndexSource? {
        let keyed: [(OCIImage.Layer, Digest)] = layers.compactMap { layer in
            manifest.layerKeys[layer.pair].map { (layer, $0.indexerID) }
        }
        guard !keyed.isEmpty, !failures.isIndexerDown else { return nil }
        return await indexerSource(of: manifest, &failures) { indexer in
            let found: [(Digest, StoredLayer)?] = try await keyed.concurrentMap(width: Self.lookupsAtOnce) {
                layer, id in
                try await indexer.index(of: id, layers: [layer])?.layers[layer.diffID]
                    .map { (layer.diffID, StoredLayer(id: id, parts: $0)) }
            }
            return Dictionary(found.compactMap(\.self)) { first, _ in first }
        }
    }

    private func indexerSource(
        of manifest: ResolvedManifest, _ failures: inout Failures,
        _ lookUp: (IndexerClient) async throws -> [Digest: StoredLayer]
    ) async -> IndexSource? {
        guard let indexer else { return nil }
        do {
            let found: [Digest: StoredLayer] = try await lookUp(indexer)
            guard !found.isEmpty else { return nil }
            return IndexSource(name: "indexer", index: LazyIndex(layers: found.mapValues(\.parts))) { _ in
                { diffID, kind, part in
                    guard let layer = found[diffID] else { throw LazyIndexError.indexer("no layer \(diffID)") }
                    let bytes: [UInt8] =
                        if kind == .attestation, let attestation = layer.attestation { Array(attestation.utf8) } else {
                            try await indexer.part(part, of: diffID, in: layer.id, limit: kind.limit)
                        }
                    dependencies.metrics.imageParts["indexer"].increment(by: part.size)
                    return bytes
                }
            }
        } catch {
            dependencies.logger.warning(
                "the indexer is unavailable", metadata: ["image": "\(manifest.reference)", "error": "\(error)"])
            (failures.isRefused, failures.isIndexerDown) = (true, true)
            return nil
        }
    }

    /// A layer in the cluster store.
    private struct StoredLayer {
        /// The id of its image, or of the file itself.
        let id: Digest
        let parts: LazyIndex.Layer
        /// The lookup of a file includes its attestation.
        var attestation: String?
    }

    private func layers(of manifest: ResolvedManifest, at indexer: IndexerClient) async throws -> [Digest: StoredLayer]
    {
        var found: [Digest: StoredLayer] = [:]
        for (id, layers) in manifest.indexerGroups {
            for (diffID, parts) in try await indexer.index(of: id, layers: layers)?.layers ?? [:] {
                found[diffID] = StoredLayer(id: id, parts: parts)
            }
        }
        var diffIDs: [Digest: Digest] = [:]
        for layer in manifest.layers where layer.inline == nil {
            guard let file = layer.file else { continue }
            diffIDs[FileIndexProtocol.id(of: file, key: manifest.fileKeys[layer.diffID])] = layer.diffID
        }
        for file in try await indexer.files(Array(diffIDs.keys)) {
            guard let diffID = diffIDs[file.id] else { continue }
            found[diffID] = StoredLayer(id: file.id, parts: file.parts, attestation: file.attestation)
        }
        return found
    }

    /// Passes the indexes of peers to `use` until it returns true, and returns whether it did. A peer without an index
    /// proves nothing, since indexes are made after the first pull.
    func visitPeers(of manifest: ResolvedManifest, isLastResort: Bool, _ use: (IndexSource) async -> Bool) async -> Bool
    {
        guard let cluster = dependencies.cluster, let name: Digest = exchange?.name(of: manifest) else { return false }
        // The pull of a public image has begun with its config.
        await cluster.metadata.seekMetadata(.index, of: name, isFirst: isLastResort || name != manifest.digest)
        var search: MetadataSearch = MetadataSearch(
            cluster.metadata, for: .index, of: name, limit: IndexDocument.maxBytes, mayWait: !isLastResort)
        while let (peer, bytes) = await search.next() {
            guard let document = try? OCIJSON.decode(IndexDocument.self, from: bytes),
                document.layers.count <= OCILimits.maxLayers
            else {
                cluster.metadata.noteWrongMetadata(of: name, from: peer)
                continue
            }
            let source: IndexSource = IndexSource(name: "peer \(peer)", index: document.index) { _ in
                { diffID, kind, part in
                    let layer: OCIImage.Layer? = manifest.layers.first { $0.diffID == diffID }
                    return try await read(kind, part, of: layer, in: document, name, peer, cluster)
                }
            }
            if await use(source) { return true }
        }
        return false
    }

    private func read(
        _ kind: LazyIndex.Kind, _ part: Descriptor, of layer: OCIImage.Layer?, in document: IndexDocument,
        _ image: Digest, _ peer: NodeName, _ cluster: ClusterNode
    ) async throws -> [UInt8] {
        guard let layer, let position = document.layers.firstIndex(where: { $0.diffID == layer.diffID }) else {
            throw PeerLacksPart(description: "\(peer) does not list the layer")
        }
        return try await cluster.metadata.indexPart(
            kind, part, number: IndexDocument.number(of: kind, at: position), of: layer, under: image, from: peer,
            dependencies.metrics, inline: document.layers[position].attestation)
    }

    /// The config of a public image from peers, verified.
    package func config(ofManifest bytes: [UInt8], in repository: Reference) async -> [UInt8]? {
        guard let part = try? OCIJSON.decode(Manifest.self, from: bytes).config else { return nil }
        let image: Digest = SHA256.hash(bytes)
        exchange?.share(image, manifest: bytes, as: .publicImage, of: repository)
        return await exchange?.config(part, of: image, isLastResort: true)
    }
}

extension LayerKey {
    /// To the indexer, a layer with its key is an image of its own.
    var indexerID: Digest { IndexProtocol.imageID(manifest: secret.rawBytes) }
}

extension ResolvedManifest {
    /// Its tar layers by their IDs at the indexer. Empty without a key.
    var indexerGroups: [(image: Digest, layers: [OCIImage.Layer])] {
        key.map { IndexProtocol.groups(of: allLayers, manifest: $0.indexerName(manifest: bytes)) } ?? []
    }

    /// The repositories that may have its lazy index; never empty. A model's index grants access to its files, so only
    /// the requested repository counts.
    var indexOrigins: [Reference] { isModel ? [request.reference.byDigest(publishedDigest)] : origins.map(\.reference) }

    /// The manifest that a lazy index in a registry refers to. One with a selection of files exists only on nodes.
    var publishedDigest: Digest { isModel ? document.selectedFrom ?? digest : digest }
}

extension RegistryError {
    /// Whether the registry withheld its answer, so that it may have what was requested.
    package var isRefusal: Bool {
        ![.notFound, .invalidDocument, .digestMismatch, .sizeMismatch, .tooLarge].contains(code)
    }
}
