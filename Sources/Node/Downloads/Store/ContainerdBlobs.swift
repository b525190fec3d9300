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

/// Serves peers the compressed layers that containerd has kept of the images that it pulled itself. Thread-safe.
///
/// With `discard_unpacked_layers` it has kept none, so the next node that needs such a layer reads it from the
/// registry.
package final class ContainerdBlobs: StoredParts.Store {
    private struct State {
        /// The list that `layers` was made from.
        var list: FileStamp?
        var layers: [Digest: StoredBlob] = [:]
        /// The names under which they are announced.
        var ids: Set<WireID> = []
        /// Nil before `restore`, and during a scan.
        var nextScan: ContinuousClock.Instant?
    }

    /// The repositories that list each layer, by its digest and its diff ID.
    private typealias Listing = [[Digest]: (layer: OCIImage.Layer, origins: [Reference])]

    private static let scanInterval: Duration = .seconds(10)
    /// Limits of the list's bytes, and of the layers that are announced.
    private static let (maxListBytes, maxLayers) = (1 << 20, 4096)

    private let listPath: String
    private let store: ContainerdStore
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
        (listPath, store, self.cluster) = (list, ContainerdStore(directory: directory), cluster)
        (self.policy, self.work, self.logger) = (policy, work, logger)
    }

    /// Now and then, reads the list if it has changed, and withdraws the layers that containerd has removed.
    package func maintain() { work.post { [self] in scanIfDue() } }

    /// The first scan.
    /// - Parameter timeout: limit of the wait for a list that another container has yet to write.
    package func restore(awaitingList timeout: Duration) async {
        let end: ContinuousClock.Instant = .now + timeout
        while FileStamp(path: listPath) == nil, .now < end, (try? await Task.sleep(for: .milliseconds(50))) != nil {}
        await work.run { [self] in scan() }
        state.withLock { $0.nextScan = .now + Self.scanInterval }
    }

    private func scanIfDue() {
        let isDue: Bool = state.withLock { state in
            guard let next = state.nextScan, .now >= next else { return false }
            state.nextScan = nil
            return true
        }
        guard isDue else { return }
        scan()
        state.withLock { $0.nextScan = .now + Self.scanInterval }
    }

    /// It blocks.
    func scan() {
        let stamp = FileStamp(path: listPath)
        if stamp != state.withLock({ $0.list }), let list = readList() {
            state.withLock { $0.list = stamp }
            announce(listed(in: list))
        }
        for digest in state.withLock({ $0.layers }).keys where !store.has(digest) { withdraw(digest) }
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

    private func document(_ digest: Digest, limit: Int) -> [UInt8]? {
        store.withBlob(digest) { try $0.contents(limit: limit) }.flatMap {
            SHA256.hash($0) == digest ? $0 : nil
        }
    }

    private func listed(in bytes: [UInt8]) -> Listing {
        var found: Listing = [:]
        for line in String(decoding: bytes, as: UTF8.self).split(separator: "\n") {
            let words: [Substring] = line.split(separator: " ")
            guard words.count == 2, let origin = try? Reference(words[0]), let digest = Digest(String(words[1]))
            else { continue }
            for layer in layers(of: digest, mayBeIndex: true) where !layer.isFile {
                found[[layer.descriptor.digest, layer.diffID], default: (layer, [])].origins.append(origin)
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
        return store.withBlob(layer.digest) {
            try $0.size() == layer.size ? $0.bytes(at: range.lowerBound, count: range.count) : nil
        }
    }

    private func announce(_ listed: Listing) {
        var shared: [StoredParts] = []
        var layers: [Digest: StoredBlob] = [:]
        for (layer, origins) in listed.values where shared.count < Self.maxLayers {
            let blob: Descriptor = layer.descriptor
            // Nothing shows which of several registries has served a layer, and which only lists it.
            guard Set(origins.map(\.registry)).count == 1, origins.allSatisfy({ policy.sharesLayers(of: $0.name) }),
                let sample = sample(of: blob),
                let parts = StoredParts(blob, key: LayerKey(host: origins[0].registry, layer, sample: sample), in: self)
            else { continue }
            shared.append(parts)
            layers[blob.digest] =
                stored(blob)
                ?? StoredBlob(
                    blob, work: work, open: { [store] () throws(SystemError) in try store.open(blob.digest) },
                    onLoss: { [weak self] in self?.withdraw($0.blob.digest) })
        }
        let ids = Set(shared.map(\.parts.id))
        let old: Set<WireID> = state.withLock { [layers] state in
            state.layers = layers
            return exchange(&state.ids, with: ids)
        }
        for parts in shared { cluster.partTable.add(parts) }
        for id in old.subtracting(ids) { cluster.partTable.remove(id, of: self) }
        guard !listed.isEmpty else { return }
        logger.info(
            "layers that containerd kept are shared",
            metadata: ["shared": "\(layers.count)", "listed": "\(listed.count)"])
    }

    // MARK: - For peers

    package func stored(_ blob: Descriptor) -> StoredBlob? { state.withLock { $0.layers[blob.digest] } }
    package func noteSent(_ bytes: UInt64, of blob: Digest) {}

    /// Stops serving a layer that is gone or damaged.
    private func withdraw(_ digest: Digest) { state.withLock { $0.layers[digest] = nil } }
}
