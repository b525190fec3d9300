import ChunkCore
import ImageFormat
import LinuxSystem
import Synchronization

/// The tree of an arriving layer, made from the pass that reads its headers anyway.
///
/// The layers below are not known yet. So the tree is given up if the layer omits a directory, whose attributes they
/// would supply, and also if it is invalid or large. `BootstrapBuilds` then reads the headers again. One user at a time.
struct ArrivingTree {
    private struct UnknownLayers: LowerLayers {
        let count: Int = 1

        func entry(at path: [[UInt8]], in layer: Int) throws(LayerError) -> LowerEntry? {
            throw LayerError(.conflict, "the layers below are not known yet")
        }
    }

    /// About 60,000 files. It also limits the time. 32 layers can arrive at once.
    static let maxSize: Int = 16 << 20

    /// Nil once it is given up.
    private(set) var tree: LayerTree? = LayerTree(maxSize: maxSize, above: UnknownLayers())

    init() { tree?.begin(device: 1) }

    mutating func add(_ entry: LayerEntry) {
        do throws(LayerError) { try tree?.apply(entry) } catch { tree = nil }
    }
}

/// The bootstraps of the layers that have just arrived. They are written side by side while the pull goes on, whereas
/// containerd asks for one layer after the other. Thread-safe.
final class EarlyBootstraps: Sendable {
    /// The background and a request may both want it. The first writes it, and the other waits.
    private final class Bootstrap: @unchecked Sendable {
        // @unchecked: `tree` is used only under the lock of `bytes`.

        let arrived: Monotonic = .now
        let size: Int
        let hidesLowerLayers: Bool
        private let devices: [BootstrapWriter.Device]
        private var tree: LayerTree?
        private let bytes = Mutex<[UInt8]?>(nil)

        init(_ tree: LayerTree, devices: [BootstrapWriter.Device]) {
            (size, hidesLowerLayers) = (tree.size, tree.hidesLowerLayers)
            (self.tree, self.devices) = (tree, devices)
        }

        /// Nil after any error, which the ordinary build then reports.
        func write() -> [UInt8]? {
            bytes.withLock { bytes in
                if let tree = tree.take() {
                    bytes = try? Bootstraps.write(tree, devices: devices, maxSize: ArrivingTree.maxSize / 2)
                }
                return bytes
            }
        }
    }

    /// Limits of the waiting layers, and of the memory of their trees.
    private static let maxCount: Int = 256
    private static let maxSize: Int = 2 * ArrivingTree.maxSize
    /// Layers also arrive for volumes and prefetches, which take none.
    private static let lifetimeMilliseconds: Int = 10_000
    private static let writers = WorkerPool("new-layers", threads: 0...min(Processors.usable, 4), capacity: maxCount)

    private let waiting = Mutex<[Digest: Bootstrap]>([:])

    func add(_ arriving: ArrivingTree, of layer: Digest, devices: [BootstrapWriter.Device]) {
        guard let tree = arriving.tree else { return }
        let bootstrap = Bootstrap(tree, devices: devices)
        waiting.withLock { waiting in
            let size = waiting.values.reduce(bootstrap.size) { $0 + $1.size }
            if waiting.count < Self.maxCount, size <= Self.maxSize { waiting[layer] = bootstrap }
        }
        _ = Self.writers.add { [weak bootstrap] in _ = bootstrap?.write() }
    }

    /// The layer's bootstrap, without a UUID. Nil if there is none for this position.
    func take(_ layer: Digest, isLowest: Bool) -> [UInt8]? {
        guard let bootstrap = waiting.withLock({ $0.removeValue(forKey: layer) }) else { return nil }
        // The lowest layer must not keep its whiteouts.
        return isLowest && bootstrap.hidesLowerLayers ? nil : bootstrap.write()
    }

    func forget(_ layer: Digest) { _ = waiting.withLock { $0.removeValue(forKey: layer) } }

    func expire(at now: Monotonic = .now) {
        let cutoff = now.subtracting(milliseconds: Self.lifetimeMilliseconds)
        waiting.withLock { $0 = $0.filter { cutoff < $0.value.arrived } }
    }
}
