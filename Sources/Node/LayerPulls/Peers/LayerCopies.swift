import AgentTelemetry
import Catalogue
import ChunkCore
import Cluster
import Concurrency
import ControlAPI
import Fetching
import ImageFormat
import ImageState
import Integrity
import LazyIndex
import LinuxSystem
import OCISpec
import RegistryClient
import Telemetry

/// Gives peers the indexes of single layers, signed or not, and finds theirs: docs/internals/formats/peer-protocol.md,
/// "Layers among peers". Thread-safe.
package struct LayerCopies: Sendable {
    private static let layersAtOnce: Int = 5

    package let keys: LayerKeys

    package init(keys: LayerKeys) {
        self.keys = keys
    }
    private var dependencies: ImageDependencies { keys.dependencies }
    private var metadata: MetadataSharing { keys.cluster.metadata }

    // MARK: - For peers

    /// Announces the stored layers of an image under their keys, and returns them.
    package func announce(_ manifest: ResolvedManifest) async -> Set<HeldLayer> {
        guard keys.applies(to: manifest) else { return [] }
        let blobs: [BlobKey] = manifest.keys
        var held: Set<HeldLayer> = []
        for layer in manifest.storedLayers {
            for key in await keys.held(layer.pair) {
                share(layer.pair, under: key)
                metadata.resolve(.layer, of: key.name, isHere: true)
                metadata.resolve(.signedLayer, of: key.name, isHere: await hasAttestation(layer.pair))
                held.insert(HeldLayer(key, blob: blobs.first { $0.blob == layer.diffID }))
            }
        }
        return held
    }

    package func hasAttestation(_ pair: LayerPair) async -> Bool {
        await dependencies.disk.run { [content = dependencies.content] in content.existing(.attestation, pair.id) != nil
        }
    }

    /// Stores an attestation for peers. If that fails, they ask other sources.
    /// - Parameter headers: the signed tar metadata, if chunkgate has compressed it differently.
    package func keep(attestation: [UInt8], headers: [UInt8]? = nil, of pair: LayerPair) async {
        if let headers,
            await tolerating(
                "cannot store a layer's tar metadata", { try await dependencies.store(.headers, pair.id, headers) })
                == nil
        {
            return
        }
        guard
            await tolerating(
                "cannot store an attestation", { try await dependencies.store(.attestation, pair.id, attestation) })
                != nil
        else { return }
        for key in await keys.held(pair) { metadata.resolve(.signedLayer, of: key.name, isHere: true) }
    }

    private func share(_ pair: LayerPair, under key: LayerKey) {
        metadata.shareMetadata(ofLayer: key) { number in
            // This node may only have looked for the layer under this key, and have it from elsewhere.
            guard await keys.held(pair).contains(key) else { return nil }
            if let kind = LazyIndex.Kind.allCases.first(where: { IndexDocument.number(of: $0, at: 0) == number }) {
                return await file(kind, of: pair)
            }
            guard number == MetadataDocument.signedLayer.rawValue, let document = await document(of: pair) else {
                return nil
            }
            return tolerating("cannot serve metadata to a peer") {
                try File.sealed(name: "layer", try OCIJSON.encode(document))
            }
        }
    }

    private func file(_ kind: LazyIndex.Kind, of pair: LayerPair) async -> File? {
        let stored: File? = await dependencies.disk.run { [content = dependencies.content] in
            switch kind {
            case .headers: content.existing(.headers, pair.id)
            case .attestation: content.existing(.attestation, pair.id)
            case .checkpoints: content.checkpoints(of: pair)
            case .chunks: nil
            }
        }
        switch kind {
        case .headers where stored == nil:
            return await toleratingAbsence("cannot open a layer's tar metadata") {
                try await dependencies.gate.layerHeaders(pair.content)
            }
        case .chunks:
            return await toleratingAbsence("cannot open a chunk index") {
                try await dependencies.gate.layerIndex(pair.content)
            }
        default: return stored
        }
    }

    private func document(of pair: LayerPair) async -> LayerDocument? {
        func contents(_ kind: LazyIndex.Kind) async -> [UInt8]? {
            guard let file = await file(kind, of: pair) else { return nil }
            return await dependencies.disk.run {
                tolerating("cannot read a metadata file") { try file.contents(limit: kind.limit) }
            }
        }
        func descriptor(_ kind: LazyIndex.Kind, _ mediaType: String) async -> Descriptor? {
            guard let bytes = await contents(kind), !bytes.isEmpty else { return nil }
            return await dependencies.disk.run { Descriptor(mediaType, of: bytes) }
        }
        // A stored copy of the headers can outlive the layer.
        guard
            await toleratingAbsence(
                "cannot open a layer's tar metadata", { try await dependencies.gate.layerHeaders(pair.content) })
                != nil,
            let headers = await descriptor(.headers, LazyIndex.headersType)
        else { return nil }
        var document = LayerDocument(
            headers: headers, chunks: await descriptor(.chunks, MediaTypes.chunkIndex),
            checkpoints: await descriptor(.checkpoints, GzipCheckpoints.mediaType))
        if let bytes = await contents(.attestation), let attestation = LayerAttestation(decoding: bytes),
            attestation.headers == headers.digest, attestation.index == document.chunks?.digest
        {
            document.attestation = String(decoding: bytes, as: UTF8.self)
        }
        return document
    }

    // MARK: - From peers

    /// Asks peers for the layers that have keys, one supplier of each at a time, and passes the copies of each round to
    /// `use`. It returns the layers that are still wanted.
    func search(
        _ layers: [OCIImage.Layer], _ known: LayerKeys.Keys, _ use: ([PeerCopy]) async -> Set<Digest>
    ) async {
        typealias Search = (layer: OCIImage.Layer, key: LayerKey, search: MetadataSearch)
        var searches: [Search] = layers.compactMap { layer in
            guard let key = known[layer.pair] else { return nil }
            share(layer.pair, under: key)
            return (
                layer, key,
                MetadataSearch(metadata, for: .signedLayer, of: key.name, limit: LayerDocument.maxBytes, mayWait: false)
            )
        }
        await metadata.seekMetadata(named: searches.map(\.key.name))
        while !searches.isEmpty {
            let found: [(Search, PeerCopy)] = await searches.concurrentMap(width: Self.layersAtOnce) {
                entry -> (Search, PeerCopy)? in
                var entry: Search = entry
                return await next(&entry.search, entry.layer, entry.key).map { (entry, $0) }
            }.compactMap(\.self)
            let wanted: Set<Digest> = found.isEmpty ? [] : await use(found.map(\.1))
            searches = found.map(\.0).filter { wanted.contains($0.layer.diffID) }
        }
    }

    private func next(_ search: inout MetadataSearch, _ layer: OCIImage.Layer, _ key: LayerKey) async -> PeerCopy? {
        while let (peer, bytes) = await search.next() {
            if let document = try? OCIJSON.decode(LayerDocument.self, from: bytes) {
                return PeerCopy(
                    layer: layer, key: key, peer: peer, document: document, cluster: keys.cluster,
                    metrics: dependencies.metrics)
            }
            metadata.noteWrongMetadata(of: key.name, from: peer)
        }
        return nil
    }
}

extension IndexSource {
    /// The signed ones among the copies.
    init(_ copies: [PeerCopy]) {
        let signed: [Digest: PeerCopy] = copies.reduce(into: [:]) {
            if $1.document.attestation != nil { $0[$1.layer.diffID] = $1 }
        }
        self.init(name: "peers", index: LazyIndex(layers: signed.compactMapValues(\.document.signed))) { _ in
            { diffID, kind, part in
                guard let copy = signed[diffID] else {
                    throw PeerLacksPart(description: "no peer has layer \(diffID)")
                }
                return try await copy.read(kind, part)
            }
        }
    }
}
