import ChunkCore
import Glibc
import ImageFormat
import LinuxSystem
import Synchronization

/// Mounts the layers of snapshots when containers need them, and unmounts the least recently used of the others.
final class LayerMounts: Sendable {
    private struct Mounted {
        let image: StoredImage
        let since: Monotonic
        var lastUse: Monotonic
        /// When containerd was last told of the mount. Until it has mounted its overlay, nothing else shows the need.
        var promised: Monotonic?
    }

    /// Limit of mounts that no container uses. They keep their page cache for the next one, but every new mount namespace
    /// copies them.
    static let maxIdle: Int = 128
    /// Time for which containerd may rely on a response.
    static let promiseMilliseconds: Int = 60_000
    /// Time for which a new layer's backing file stays cached, since its first container is about to read it.
    private static let firstStartMilliseconds: Int = 15_000

    private let images: ImageAdmin
    private let links: LayerLinks
    private let mounted: Mutex<[UInt64: Mounted]> = Mutex([:])

    init(_ images: ImageAdmin) {
        self.images = images
        links = LayerLinks(images.store.directory)
    }

    /// The layers of these snapshots, nearest first; nil unless all are mounted and may be used together. It needs no
    /// turn, so that the start of a container does not wait for other images.
    func promise(_ ids: [UInt64]) -> [StoredImage]? {
        let found: [StoredImage] = mounted.withLock { mounted in
            ids.compactMap { id in
                mounted[id]?.lastUse = .now
                mounted[id]?.promised = .now
                return mounted[id]?.image
            }
        }
        let isUsable: Bool =
            found.count == ids.count && areNumberedInOrder(found)
            && images.store.trust.invalidLayer(among: found.flatMap(\.blobs)) == nil
        return isUsable ? found : nil
    }

    /// Whether each layer is mounted with inode numbers that follow those of the next.
    private func areNumberedInOrder(_ layers: [StoredImage]) -> Bool {
        var start: InodeNumbers.Position?
        for layer in layers.reversed() {
            guard images.mounts.isMountedForContainers(layer.digest, after: start) else { return false }
            start = images.mounts.span(of: layer.digest)?.end
        }
        return true
    }

    /// The mounts with this blob that containerd has been told of.
    func promised(with blob: Blob) -> [StoredImage] {
        mounted.withLock { $0.values.compactMap { $0.promised == nil ? nil : $0.image } }
            .filter { $0.blobs.contains { $0 === blob } }
    }

    /// Drops the cached pages of complete backing files, since their mounts have their own (docs/internals/kernel.md,
    /// law 27). That works on every engine and kernel, whereas EROFS's `directio` can crash some kernels, and no safe
    /// test tells which.
    func dropCopies() {
        let cutoff: Monotonic = .now.subtracting(milliseconds: Self.firstStartMilliseconds)
        let blobs: [Blob] = mounted.withLock { $0.values.filter { $0.since < cutoff }.flatMap(\.image.blobs) }
        for blob in blobs where blob.isFullyCached { blob.data.dropCache() }
    }

    // MARK: With the turn

    /// - Parameter results: nil to take over the mount of an earlier process as it is.
    func mount(
        _ id: UInt64, _ digest: Digest, from start: InodeNumbers.Position? = nil, mustFit: Bool = false,
        after results: StepResults?
    ) throws(StoreError) {
        let image: StoredImage = try images.blobs.load(digest)
        try images.mounts.mount(image, forContainers: results != nil, from: start, mustFit: mustFit, after: results)
        mounted.withLock { $0[id] = Mounted(image: image, since: .now, lastUse: .now, promised: $0[id]?.promised) }
    }

    func forget(_ id: UInt64) { mounted.withLock { $0[id] = nil } }

    func unmountIdle() {
        guard mounted.withLock({ $0.count }) > Self.maxIdle,
            let table = tolerating("cannot read the mount table", { try MountEntry.all() })
        else { return }
        let used: Set<UInt64> = Set(table.flatMap(links.snapshots))
        let expired: Monotonic = .now.subtracting(milliseconds: Self.promiseMilliseconds)
        let surplus: [(key: UInt64, value: Mounted)] = mounted.withLock { mounted in
            for id in used { mounted[id]?.lastUse = .now }
            let idle = mounted.filter { !used.contains($0.key) && $0.value.promised.map { $0 < expired } != false }
            // The lower layers of an image go last, since others are more likely to share them.
            let oldest = idle.sorted { ($0.value.lastUse, $1.key) < ($1.value.lastUse, $0.key) }.dropLast(Self.maxIdle)
            for (id, _) in oldest { mounted[id] = nil }
            return Array(oldest)
        }
        for (id, layer) in surplus {
            let done: Void? = tolerating("cannot unmount an idle layer", expecting: [EBUSY]) {
                try images.mounts.unmountLayer(layer.image.digest)
            }
            if done == nil { mounted.withLock { $0[id] = layer } }
        }
    }
}
