import AgentTelemetry
import ChunkCore
import Cluster
import Concurrency
import ImageState
import Integrity
import LinuxSystem
import Logging
import OCISpec
import RegistryClient
import Telemetry

/// Derives the keys of tar layers, and records under which of them this node may give a layer to peers:
/// docs/operate/security.md, "Layers among peers". Thread-safe.
///
/// Having a key lets a node ask for a layer. It serves the layer under that key only if the key's repository is where
/// the layer came from, so a registry that merely lists a stored layer gains nothing.
package struct LayerKeys: Sendable {
    package typealias Keys = [LayerPair: LayerKey]

    /// Limit of the wait for a public image's samples. Layers without one get a key from their manifest.
    private static let timeout: Duration = .seconds(3)
    private static let samplesAtOnce: Int = 8

    package let dependencies: ImageDependencies
    package let cluster: ClusterNode
    package let policy: SharingPolicy
    /// By `LayerPair.id`. An entry without a secret names a repository whose key is not known yet.
    package let ledger: FileLedger
    /// Jobs for one manifest and repository would repeat each other's requests.
    private let semaphore = KeyedSemaphore(each: 1, all: .max)

    package init(_ dependencies: ImageDependencies, _ cluster: ClusterNode, policy: SharingPolicy) {
        (self.dependencies, self.cluster, self.policy) = (dependencies, cluster, policy)
        ledger = FileLedger(content: dependencies.content, disk: dependencies.disk)
    }

    package func applies(to manifest: ResolvedManifest) -> Bool {
        !manifest.isModel
            && [manifest.request.reference, manifest.reference].allSatisfy { policy.sharesLayers(of: $0.name) }
    }

    // MARK: - Deriving

    /// The keys that the requested repository gives these layers. One peer samples a public image for all that pull it.
    package func keys(of layers: [OCIImage.Layer], in manifest: ResolvedManifest) async -> Keys {
        guard applies(to: manifest), !layers.isEmpty else { return [:] }
        if await dependencies.keys.sharing(of: manifest, at: manifest.request.reference)?.isPublic != true {
            return await dependencies.keys.keys(of: layers, in: manifest)
        }
        let job: String = "\(manifest.request.reference.name)@\(manifest.digest)"
        let found: Keys? = try? await semaphore.run(job) { await derive(layers, manifest) }
        return found ?? [:]
    }

    private func derive(_ layers: [OCIImage.Layer], _ manifest: ResolvedManifest) async -> Keys {
        let (image, repository): (Digest, Digest) = (manifest.digest, TraceDocument.id(of: manifest.request.reference))
        var keys: Keys = [:]
        var lacking: [OCIImage.Layer] { layers.filter { keys[$0.pair] == nil } }
        func take(_ bytes: [UInt8]?) {
            guard let document = bytes.flatMap({ try? OCIJSON.decode(KeysDocument.self, from: $0) }),
                document.repository == repository
            else { return }
            for layer in manifest.allLayers { keys[layer.pair] = keys[layer.pair] ?? document.key(of: layer) }
        }
        take(
            await dependencies.disk.run { [content = dependencies.content] in
                content.contents(.keys, image, limit: KeysDocument.maxBytes)
            })
        if lacking.isEmpty { return keys }
        for layer in manifest.allLayers where keys[layer.pair] == nil {
            let own: FileAccess? = await ledger.entries(of: layer.pair.id)
                .last { $0.secret != nil && $0.repository == manifest.request.reference.name }
            keys[layer.pair] = own?.secret.map(LayerKey.init(secret:))
        }
        await cluster.metadata.seekMetadata(.layerKeys, of: image, isFirst: false)
        var search = MetadataSearch(cluster.metadata, for: .layerKeys, of: image, limit: KeysDocument.maxBytes)
        while !lacking.isEmpty, let (_, bytes) = await search.next() { take(bytes) }
        cluster.metadata.expect([.layerKeys], of: image)
        let end: ContinuousClock.Instant = .now + Self.timeout
        let sampled: [OCIImage.Layer] = lacking
        let new: [LayerKey?] = await sampled.concurrentMap(width: Self.samplesAtOnce) {
            await sample($0, manifest, until: end)
        }
        for (layer, key) in zip(sampled, new) { keys[layer.pair] = key }
        let document = KeysDocument(repository: repository, keys: keys.map { .init(layer: $0.id, secret: $1.secret) })
        // Without the file, peers take their own samples.
        if !keys.isEmpty {
            await tolerating("cannot store layer keys") {
                try await dependencies.store(.keys, image, try OCIJSON.encode(document))
            }
        }
        cluster.metadata.resolve(.layerKeys, of: image, isHere: !keys.isEmpty)
        return keys
    }

    private func sample(
        _ layer: OCIImage.Layer, _ manifest: ResolvedManifest, until end: ContinuousClock.Instant
    ) async -> LayerKey? {
        let origin: Reference = manifest.request.reference
        guard layer.descriptor.size > 0 else { return nil }
        return await Sampling.sample(
            layer.descriptor, at: origin, by: dependencies.registry(for: manifest), until: end, retries: false,
            dependencies
        ).map { LayerKey(host: origin.registry, layer, sample: $0) }
    }

    // MARK: - Holding

    /// Records that a layer has come from this repository, or on the strength of its index or key.
    package func noteObtained(_ layer: OCIImage.Layer, from repository: Reference, in manifest: ResolvedManifest) async
    {
        let key: LayerKey? = repository.name == manifest.request.reference.name ? manifest.layerKeys[layer.pair] : nil
        // Without the record, other nodes get the layer elsewhere.
        await tolerating("cannot record access to a layer") {
            try await ledger.record(FileAccess(secret: key?.secret, repository: repository.name), to: layer.pair.id)
        }
    }

    /// The keys under which a stored layer is served.
    package func held(_ pair: LayerPair) async -> [LayerKey] {
        let entries: [FileAccess] = await ledger.entries(of: pair.id).filter { policy.sharesLayers(of: $0.repository) }
        return Set(entries.compactMap(\.secret)).sorted().map(LayerKey.init(secret:))
    }

    /// Derives the keys of the layers that came with this image while their keys were not known. Returns whether it did.
    /// - Parameter unclaimed: layers that an earlier release may have stored, and that no other registry lists.
    package func complete(_ manifest: ResolvedManifest, unclaimed: Set<Digest>) async -> Bool {
        var lacking: [OCIImage.Layer] = []
        for layer in manifest.storedLayers {
            guard let entries: [FileAccess] = await ledger.readableEntries(of: layer.pair.id) else { continue }
            let own: [FileAccess] = entries.filter { $0.repository == manifest.request.reference.name }
            if entries.isEmpty
                ? unclaimed.contains(layer.diffID) : !own.isEmpty && own.allSatisfy({ $0.secret == nil })
            {
                lacking.append(layer)
            }
        }
        var keyed: ResolvedManifest = manifest
        keyed.layerKeys = await keys(of: lacking, in: manifest)
        let found: [OCIImage.Layer] = lacking.filter { keyed.layerKeys[$0.pair] != nil }
        for layer in found { await noteObtained(layer, from: manifest.request.reference, in: keyed) }
        return !found.isEmpty
    }
}
