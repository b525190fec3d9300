import ChunkCore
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
package final class ContainerdBlobs: Sendable {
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
    ///   - list: a file with a line `REPOSITORY DIGEST` for each manifest or image index.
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
            scan()
            state.withLock { $0.nextScan = .now + Self.scanInterval }
        }
    }

    /// It blocks.
    func scan() {
        let stamp = FileStamp(path: listPath)
        if stamp != state.withLock({ $0.list }), let list = readList() {
            state.withLock { $0.list = stamp }
            announce(listed(in: list))
        }
        for (id, layer) in state.withLock({ $0.layers }) where access(path(layer.digest), R_OK) != 0 { withdraw(id) }
    }

    /// Nil if it cannot be read, so that the layers stay shared and the next scan tries again.
    private func readList() -> [UInt8]? {
        do throws(SystemError) {
            return try File(path: listPath, flags: O_RDONLY).contents(limit: Self.maxListBytes)
        } catch {
            if error.errno == ENOENT { return [] }
            ToleratedErrors.note("cannot read the list of containerd's images", error)
            return nil
        }
    }

    private func path(_ blob: Digest) -> String { "\(directory)/\(blob.hex)" }

    /// Nil if containerd has discarded the blob, or it cannot be read.
    private func withBlob<Value>(_ digest: Digest, _ body: (File) throws -> Value?) -> Value? {
        tolerating("cannot read a blob that containerd kept", mayBeMissing: true) {
            try body(try File(path: path(digest), flags: O_RDONLY))
        }
    }

    private func document(_ digest: Digest, limit: Int) -> [UInt8]? {
        withBlob(digest) { try $0.contents(limit: limit) }.flatMap {
            SHA256.hash($0) == digest ? $0 : nil
        }
    }

    /// The repositories that list each layer.
    private func listed(in bytes: [UInt8]) -> [LayerPair: (layer: OCIImage.Layer, origins: [Reference])] {
        var found: [LayerPair: (layer: OCIImage.Layer, origins: [Reference])] = [:]
        for line in String(decoding: bytes, as: UTF8.self).split(separator: "\n") {
            let words: [Substring] = line.split(separator: " ")
            guard words.count == 2, let origin = try? Reference(words[0]), let digest = Digest(String(words[1]))
            else { continue }
            for layer in layers(of: digest, mayBeIndex: true) where !layer.isFile {
                found[layer.pair, default: (layer, [])].origins.append(origin)
            }
        }
        return found
    }

    /// For an image index, those of the platforms that containerd has.
    private func layers(of digest: Digest, mayBeIndex: Bool) -> [OCIImage.Layer] {
        guard let raw = document(digest, limit: Limits.maxManifestSize) else { return [] }
        if mayBeIndex, let index = try? OCIJSON.decode(ImageIndex.self, from: raw) {
            return Set(index.manifests.map(\.digest)).flatMap { layers(of: $0, mayBeIndex: false) }
        }
        guard let manifest = try? OCIJSON.decode(Manifest.self, from: raw),
            let config = document(manifest.config.digest, limit: OCILimits.maxConfigSize)
        else { return [] }
        return (try? OCIImage(manifest: manifest, bytes: raw, config: config))?.layers ?? []
    }

    private func sample(of layer: Descriptor) -> [UInt8]? {
        let range: Range<UInt64> = LayerKey.sampleRange(ofSize: layer.size)
        return withBlob(layer.digest) {
            try $0.size() == layer.size ? $0.bytes(at: range.lowerBound, count: range.count) : nil
        }
    }

    private func announce(_ listed: [LayerPair: (layer: OCIImage.Layer, origins: [Reference])]) {
        var layers: [WireID: Descriptor] = [:]
        for (layer, origins) in listed.values where layers.count < Self.maxLayers {
            // Nothing shows which of several registries has served a layer, and which only lists it.
            guard Set(origins.map(\.registry)).count == 1, origins.allSatisfy({ policy.sharesLayers(of: $0.name) }),
                let sample = sample(of: layer.descriptor),
                let pieces = LayerPieces([layer.descriptor], limit: LayerExchange.maxUnitBytes)
            else { continue }
            let key = LayerKey(host: origins[0].registry, layer, sample: sample)
            let parts = PartSet(key.name, pieces, key: key.key, isOfLayer: true)
            layers[parts.id] = layer.descriptor
            cluster.partTable.add(Provider(parts: parts, layer: layer.descriptor, store: self))
        }
        let old: [WireID: Descriptor] = state.withLock { exchange(&$0.layers, with: layers) }
        for id in old.keys where layers[id] == nil { cluster.partTable.remove(id, of: self) }
        guard !listed.isEmpty else { return }
        logger.info(
            "layers that containerd kept are shared",
            metadata: ["shared": "\(layers.count)", "listed": "\(listed.count)"])
    }

    // MARK: - For peers

    private struct Provider: PartProvider {
        let parts: PartSet
        let layer: Descriptor
        let store: ContainerdBlobs

        var owner: AnyObject { store }
        var residency: PartResidency { PartResidency(.stored) }

        func read(_ number: Int, mayFetch: Bool, wait: Duration) async -> PartAnswer {
            guard let file = await store.work.run({ store.withBlob(layer.digest) { $0 } }) else { return .absent }
            return .here(file, from: LayerPieces.range(of: number, in: layer.size).lowerBound) { _ in }
        }

        func handleComplaint(about number: Int, from peer: NodeName) { store.withdraw(parts.id) }
    }

    /// Stops serving a layer that is gone, or of which a peer found a piece wrong.
    private func withdraw(_ id: WireID) {
        state.withLock { $0.layers[id] = nil }
        cluster.partTable.remove(id, of: self)
    }
}
