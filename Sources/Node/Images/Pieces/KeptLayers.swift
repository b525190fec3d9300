import ChunkModel
import Cluster
import Concurrency
import Glibc
import Integrity
import LinuxSystem
import Logging
import OCISpec
import RegistryClient
import Synchronization

/// Serves peers the compressed layers that containerd has kept of the images that it pulled itself:
/// docs/internals/formats/lazy.md, "Layers that containerd kept". Thread-safe.
package final class KeptLayers: Sendable {
    private struct State {
        /// The list that `layers` was made from.
        var list: FileStamp?
        /// By the id of their pieces.
        var layers: [WireID: Descriptor] = [:]
        var nextScan: ContinuousClock.Instant = .now
    }

    private static let scanInterval: Duration = .seconds(10)
    /// Limits of the list's bytes, and of the layers that are announced.
    private static let (maxListBytes, maxLayers) = (1 << 20, 4096)

    private let listPath: String
    private let directory: String
    private let cluster: ClusterNode
    private let policy: SharingPolicy
    private let work: WorkQueue
    private let logger: Logger
    private let state = Mutex(State())

    /// - Parameters:
    ///   - list: a file with a line `REPOSITORY MANIFEST-DIGEST` for each image.
    ///   - directory: containerd's blobs, named by their digests.
    package init(
        list: String, directory: String, cluster: ClusterNode, policy: SharingPolicy, work: WorkQueue, logger: Logger
    ) {
        (listPath, self.directory, self.cluster) = (list, directory, cluster)
        (self.policy, self.work, self.logger) = (policy, work, logger)
    }

    /// Now and then, reads the list if it has changed, and withdraws the layers that containerd has removed.
    func maintain() {
        let isDue: Bool = state.withLock { state in
            guard .now >= state.nextScan else { return false }
            state.nextScan = .now + .seconds(3600)
            return true
        }
        guard isDue else { return }
        work.post { [self] in
            let stamp = FileStamp(path: listPath)
            if stamp != state.withLock({ $0.list }) {
                state.withLock { $0.list = stamp }
                announce(listed())
            }
            for (id, layer) in state.withLock({ $0.layers }) where access(path(layer.digest), R_OK) != 0 {
                withdraw(id)
            }
            state.withLock { $0.nextScan = .now + Self.scanInterval }
        }
    }

    private func path(_ blob: Digest) -> String { "\(directory)/\(blob.hex)" }

    private func document(_ digest: Digest, limit: Int) -> [UInt8]? {
        (try? File(path: path(digest), flags: O_RDONLY).contents(limit: limit)).flatMap {
            SHA256.hash($0) == digest ? $0 : nil
        }
    }

    /// The repositories that list each layer.
    private func listed() -> [LayerPair: (layer: OrdinaryImage.Layer, origins: [Reference])] {
        let bytes: [UInt8] = (try? File(path: listPath, flags: O_RDONLY).contents(limit: Self.maxListBytes)) ?? []
        var found: [LayerPair: (layer: OrdinaryImage.Layer, origins: [Reference])] = [:]
        for line in String(decoding: bytes, as: UTF8.self).split(separator: "\n") {
            let words: [Substring] = line.split(separator: " ")
            guard words.count == 2, let origin = try? Reference(words[0]), let digest = Digest(String(words[1])),
                let raw = document(digest, limit: Limits.maxManifestSize),
                let manifest = try? OCIJSON.decode(Manifest.self, from: raw),
                let config = document(manifest.config.digest, limit: OCILimits.maxConfigSize),
                let image = try? OrdinaryImage(manifest: manifest, bytes: raw, config: config)
            else { continue }
            for layer in image.layers where !layer.isFile {
                found[layer.pair, default: (layer, [])].origins.append(origin)
            }
        }
        return found
    }

    private func announce(_ listed: [LayerPair: (layer: OrdinaryImage.Layer, origins: [Reference])]) {
        var layers: [WireID: Descriptor] = [:]
        for (layer, origins) in listed.values where layers.count < Self.maxLayers {
            // Nothing shows which of several registries has served a layer, and which only lists it.
            guard Set(origins.map(\.registry)).count == 1, origins.allSatisfy({ policy.sharesLayers(of: $0.name) }),
                let file = try? File(path: path(layer.descriptor.digest), flags: O_RDONLY),
                (try? file.size()) == layer.descriptor.size,
                case let range = LayerKey.sampleRange(ofSize: layer.descriptor.size),
                let sample = try? file.bytes(at: range.lowerBound, count: range.count),
                let pieces = LayerPieces([layer.descriptor], limit: LayerExchange.maxUnitBytes)
            else { continue }
            let key = LayerKey(host: origins[0].registry, layer, sample: sample)
            var image = WholeImage(key.name, pieces, key: key.key)
            image.isOfLayer = true
            image.noteComplete()
            layers[image.id] = layer.descriptor
            cluster.wholes.announce(image)
        }
        let old: [WireID: Descriptor] = state.withLock { exchange(&$0.layers, with: layers) }
        for id in old.keys where layers[id] == nil { cluster.wholes.leave(whole: id) }
        guard !listed.isEmpty else { return }
        logger.info(
            "layers that containerd kept are shared",
            metadata: ["shared": "\(layers.count)", "listed": "\(listed.count)"])
    }

    // MARK: - For peers

    func has(_ id: WireID) -> Bool { state.withLock { $0.layers[id] != nil } }

    func piece(_ number: Int, of id: WireID) async -> WholeAnswer {
        guard let layer = state.withLock({ $0.layers[id] }),
            let file = await work.run({ [self] in try? File(path: path(layer.digest), flags: O_RDONLY) })
        else { return .absent }
        return .here(file, from: LayerPieces.range(of: number, in: layer.size).lowerBound) { _ in }
    }

    /// Stops serving a layer that is gone, or of which a peer found a piece wrong.
    func withdraw(_ id: WireID) {
        if state.withLock({ $0.layers.removeValue(forKey: id) }) != nil { cluster.wholes.leave(whole: id) }
    }
}
