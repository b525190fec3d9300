import ChunkCore
import Cluster
import Concurrency
import Fetching
import ImageState
import Integrity
import LayerPulls
import LinuxSystem
import Logging
import OCISpec
import RegistryClient

/// Tells peers which build of a repository has a learned trace, and finds theirs:
/// docs/internals/formats/peer-protocol.md, "Earlier builds". Only a digest travels here. The trace still takes that
/// build's key.
@ImageActor
final class TracedBuilds {
    /// The number of an image's largest layers by which it is found.
    private static let maxLayers: Int = 3
    private static let manifestTimeout: Duration = .seconds(3)

    private let keys: LayerKeys
    private let exchange: MetadataExchange
    /// The images that are offered under each key, the latest last.
    private var images: [LayerKey: [Digest]] = [:]
    private var offers: [Digest: [LayerKey]] = [:]
    private var metadata: MetadataSharing { keys.cluster.metadata }

    nonisolated init(_ keys: LayerKeys, _ exchange: MetadataExchange) {
        self.keys = keys
        self.exchange = exchange
    }

    /// Offers an image whose trace is stored, until `withdraw`.
    func offer(_ manifest: ResolvedManifest) async {
        let found: [LayerKey] = await buildKeys(of: manifest)
        for key in found where offers[manifest.digest]?.contains(key) != true {
            offers[manifest.digest, default: []].append(key)
            images[key, default: []].append(manifest.digest)
            share(key)
            metadata.keep(key.name)
            metadata.resolve(.learnedTrace, of: key.name, isHere: true)
        }
    }

    func withdraw(_ image: Digest) {
        for key in offers.removeValue(forKey: image) ?? [] {
            images[key]?.removeAll { $0 == image }
            guard images[key]?.isEmpty == true else { continue }
            images[key] = nil
            metadata.withdraw(key.name)
        }
    }

    /// The trace of another build that has a layer of this one, if the repository lets this pull have that build.
    func trace(before manifest: ResolvedManifest) async -> AccessTrace? {
        guard let build: Digest = await findBuild(before: manifest) else { return nil }
        let reference: Reference = manifest.reference.byDigest(build)
        let key: ImageKey
        do {
            let found: (bytes: [UInt8], key: ImageKey?) = try await withTimeout(Self.manifestTimeout) {
                [node = keys.dependencies] in
                try await RegistryClient.$retriesEnd.withValue(ContinuousClock.now) {
                    let bytes: [UInt8] = try await node.registry(for: manifest).manifest(reference).bytes
                    if manifest.key == .publicImage { return (bytes, .publicImage) }
                    let origins = [ImageOrigin(reference: reference, provenAt: 0)]
                    let loader = ManifestLoader(
                        dependencies: node, exchange: nil, requester: manifest.request.requester)
                    let earlier: ResolvedManifest = try await loader.load(
                        RawManifest(digest: build, bytes: bytes, origins: origins, named: build),
                        sampling: try await manifest.sampling?.extended(to: bytes, at: reference, node))
                    return (bytes, await node.keys.keyed(earlier).key)
                }
            }
            guard let known: ImageKey = found.key else { return nil }
            key = known
            exchange.share(build, manifest: found.bytes, as: key, of: reference)
        } catch {
            // Registries delete old builds.
            keys.dependencies.logger.debug(
                "the trace of an earlier build is unavailable",
                metadata: ["image": "\(reference)", "error": "\(error)"])
            return nil
        }
        return await exchange.learnedTrace(of: key.name(of: build)) { $0.image == build }
    }

    private func findBuild(before manifest: ResolvedManifest) async -> Digest? {
        let sought: [LayerKey] = await buildKeys(of: manifest)
        guard !sought.isEmpty else { return nil }
        for key in sought { share(key) }
        defer { for key in sought where images[key] == nil { metadata.withdraw(key.name) } }
        await metadata.seekMetadata(named: sought.map(\.name))
        for key in sought {
            var search = MetadataSearch(
                metadata, for: .learnedTrace, of: key.name, limit: Digest.byteCount, mayWait: false)
            while let (_, bytes) = await search.next() {
                if let build = Digest(rawBytes: bytes), build != manifest.digest { return build }
            }
        }
        return nil
    }

    private func share(_ key: LayerKey) {
        metadata.shareMetadata(ofLayer: key) { [weak self] number in
            guard let self, number == MetadataDocument.learnedTrace.rawValue, exchange.sharesLearnedTraces,
                let image: Digest = await images[key]?.last
            else { return nil }
            return tolerating("cannot serve metadata to a peer") { try File.sealed(name: "build", image.rawBytes) }
        }
    }

    /// They cover the repository's name, so that other repositories with the same layers find nothing.
    private func buildKeys(of manifest: ResolvedManifest) async -> [LayerKey] {
        let repository: String = manifest.reference.name
        guard keys.applies(to: manifest), manifest.request.reference.name == repository else { return [] }
        let layers: [OCIImage.Layer] = manifest.devices.map(\.layer).sorted { $0.descriptor.size > $1.descriptor.size }
        var found: [LayerKey] = []
        for layer in layers.prefix(Self.maxLayers) {
            var secret: Digest? = manifest.layerKeys[layer.pair]?.secret
            if secret == nil {
                let entries: [FileAccess] = await keys.ledger.entries(of: layer.pair.id)
                secret = entries.last { $0.secret != nil && $0.repository == repository }?.secret
            }
            guard let secret else { continue }
            let prefix = Array("chunkd traced build 1\0\(repository)\0".utf8)
            found.append(LayerKey(secret: SHA256.hash(prefix + secret.rawBytes)))
        }
        return found
    }
}
