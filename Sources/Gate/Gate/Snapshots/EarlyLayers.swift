import ChunkModel
import ImageFormat
import LinuxSystem
import Synchronization

/// Begins the bootstraps and skeletons of a pull's largest layers while containerd still asks for the lower ones, one at a
/// time. A layer for which that fails is built when its turn comes. Thread-safe.
final class EarlyLayers: Sendable {
    private struct Entry: Sendable {
        /// Of the layer's metadata, which may be replaced meanwhile.
        let sum: [UInt8]
        let since: Monotonic = .now
        let bootstrap = Monitor<Result<[UInt8], any Error>?>(nil)
        let skeleton: SkeletonDraft
    }

    /// Only a layer that leaves directories unlisted depends on those below it.
    private struct UnknownLayers: LowerLayers {
        let count: Int

        func entry(at path: [[UInt8]], in layer: Int) throws(LayerError) -> LowerEntry? {
            throw LayerError(.conflict, "the lower layers are not known yet")
        }
    }

    /// Sizes of the compressed tar headers, which take about 20 bytes per entry.
    private static let worthwhile: ClosedRange<UInt64> = (32 << 10)...(4 << 20)
    private static let maxEntries: Int = 3
    /// Enough for 200,000 names.
    private static let maxTreeBytes: Int = 64 << 20
    private static let lifeMilliseconds: Int = 30_000

    private let store: Store
    private let skeletons: Skeletons
    /// By chain ID.
    private let entries: Mutex<[Digest: Entry]> = Mutex([:])
    /// The image that was looked at last, so that its next layer costs nothing.
    private let latest: Mutex<[PullTable.Layer]> = Mutex([])

    init(store: Store, skeletons: Skeletons) {
        self.store = store
        self.skeletons = skeletons
    }

    /// Notes that containerd has asked for one of an image's layers. The caller holds `ImageAdmin.turn`.
    func begin(from chain: Digest, of manifest: Digest) {
        let layers: [PullTable.Layer] = store.pulls.table.withLock { table in
            (table[manifest] ?? []).drop { $0.chain != chain }.filter { table.fileSystems(of: $0.chain).isEmpty }
        }
        guard !latest.withLock({ exchange(&$0, with: layers) }).dropFirst().elementsEqual(layers) else { return }
        let sizes: [UInt64] = layers.map { store.directory.layer($0.archive).headersSize }
        for (layer, size) in zip(layers, sizes).sorted(by: { $0.1 > $1.1 }) where Self.worthwhile.contains(size) {
            if entries.withLock({ $0.count < Self.maxEntries && $0[layer.chain] == nil }) { try? begin(layer) }
        }
    }

    private func begin(_ layer: PullTable.Layer) throws {
        let entry = Entry(sum: try store.directory.layer(layer.archive).recordedSum(), skeleton: skeletons.newDraft())
        let stored: OrdinaryParts.Layer = try store.layers.layer(layer.archive)
        let devices: [UInt64] = try OrdinaryParts.blobs(of: [stored]).map {
            try store.blobs.blob($0).boundaries.rawSize
        }
        try Thread.start("early-layer") { [store, skeletons] in
            let lower = UnknownLayers(count: layer.chain == layer.archive ? 0 : 1)
            let built = Result<[UInt8], any Error> {
                try Bootstraps(store: store)
                    .single(stored, chain: layer.chain, into: LayerTree(maxSize: Self.maxTreeBytes, above: lower))
            }
            entry.bootstrap.update { $0 = built }
            guard case .success(let bootstrap) = built else { return }
            entry.skeleton.write(bootstrap, devices: devices) { skeletons.mayBeSupported }
        }.detach()
        entries.withLock { $0[layer.chain] = entry }
    }

    /// Waits for a layer's bootstrap. The caller places or discards the skeleton.
    func take(_ layer: GateProtocol.SnapshotLayer, archive: Digest) -> (bootstrap: [UInt8], skeleton: SkeletonDraft)? {
        guard let entry: Entry = entries.withLock({ $0.removeValue(forKey: layer.chain) }) else { return nil }
        guard layer.below.isEmpty == (layer.chain == archive),
            case .success(let bootstrap)? = entry.bootstrap.wait({ $0 }),
            (try? store.directory.layer(archive).recordedSum()) == entry.sum
        else {
            entry.skeleton.discard()
            return nil
        }
        return (bootstrap, entry.skeleton)
    }

    /// Discards what containerd has not asked for.
    func expire() {
        let oldest: Monotonic = .now.subtracting(milliseconds: Self.lifeMilliseconds)
        let expired: [Entry] = entries.withLock { entries in
            entries.filter { $0.value.since < oldest }.keys.compactMap { entries.removeValue(forKey: $0) }
        }
        for entry in expired { entry.skeleton.discard() }
    }
}
