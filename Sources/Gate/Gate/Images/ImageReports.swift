import ChunkCore
import Glibc
import LinuxSystem
import Synchronization

/// Describes images for chunkd and chunksnap. The caller holds `ImageAdmin.turn`.
///
/// An image is on the node as a whole, as a pull for containers, or both. A pull counts as a mount, since containers may
/// read its layers at any time.
struct ImageReports {
    let store: Store
    let blobs: BlobTable
    let mounts: ImageMounts
    let taints: Taints
    let log: GateLog

    func info(_ image: StoredImage) throws(StoreError) -> GateProtocol.ImageInfo {
        info(image, isMounted: try mounts.isMounted(image.digest))
    }

    private func info(_ image: StoredImage, isMounted: Bool) -> GateProtocol.ImageInfo {
        let pulled: [PullTable.Layer]? = store.pulls.table.withLock { $0.layersInUse(of: image.digest) }
        return GateProtocol.ImageInfo(
            manifest: image.digest, mounted: isMounted || pulled != nil,
            tainted: taints.contains(image.digest) || isTainted(pulled ?? [], image.layers),
            bootstrapSize: image.bootstrapSize,
            path: isMounted || pulled == nil ? image.mountPath : store.directory.view(image.digest),
            blobs: image.blobs.map(info))
    }

    /// Nil unless an image is here only as a pull.
    func info(ofPull digest: Digest) -> GateProtocol.ImageInfo? {
        var known: [Digest: Blob?] = [:]
        return (try? store.records.path(of: digest)) == nil ? info(ofPull: digest, &known) : nil
    }

    /// What is known of an image now. One that is gone has no bootstrap and no blobs, and is not mounted.
    func state(of digest: Digest) -> GateProtocol.ImageInfo {
        var known: [Digest: Blob?] = [:]
        let whole = tolerating("cannot load an image", expecting: [ENOENT]) { try info(try blobs.load(digest)) }
        return whole ?? info(ofPull: digest, &known)
            ?? .init(manifest: digest, mounted: false, tainted: false, bootstrapSize: 0, path: "", blobs: [])
    }

    /// Passes on all images, by digest. One that cannot be loaded never hides the others (invariant I5).
    func each(_ take: (GateProtocol.ImageInfo) -> Void) throws(StoreError) {
        let whole: Set<Digest> = Set(try store.directory.imageDigests().filter { store.chain(of: $0) == nil })
        // Read once, since the table grows with the images.
        let mounted: Set<Digest> = try mounts.mountedImages()
        var known: [Digest: Blob?] = [:]
        for digest in whole.union(store.pulls.table.withLock { $0.manifests }).sorted() {
            if whole.contains(digest) {
                do throws(StoreError) {
                    take(info(try blobs.load(digest), isMounted: mounted.contains(digest)))
                    continue
                } catch { log.log(.warning, "image skipped", ["image": "\(digest)", "error": "\(error)"]) }
            }
            info(ofPull: digest, &known).map(take)
        }
    }

    /// - Parameter known: the blobs of the layers that were looked up before.
    private func info(ofPull digest: Digest, _ known: inout [Digest: Blob?]) -> GateProtocol.ImageInfo? {
        guard let layers = store.pulls.table.withLock({ $0.layersInUse(of: digest) }) else { return nil }
        var seen: Set<Digest> = []
        let found: [Blob] = layers.map(\.diffID).filter { seen.insert($0).inserted }.compactMap { diffID in
            if let blob: Blob? = known[diffID] { return blob }
            // A damaged layer is left out. It is fetched again when a container needs it.
            let blob: Blob? = tolerating("cannot read a stored layer", expecting: [ENOENT]) {
                guard let index: Digest = try store.directory.layer(diffID).indexDigest() else { return nil }
                return try store.blobs.blob(.init(blob: diffID, index: index))
            }
            known[diffID] = .some(blob)
            return blob
        }
        let isUnfinished = store.pulls.table.withLock { $0.isUnfinished(digest) }
        return GateProtocol.ImageInfo(
            manifest: digest, mounted: true, tainted: isTainted(layers, found), bootstrapSize: 0,
            path: isUnfinished ? "" : store.directory.view(digest), blobs: found.map(info))
    }

    private func isTainted(_ layers: [PullTable.Layer], _ blobs: [Blob]) -> Bool {
        let images: [Digest] = store.pulls.table.withLock { table in layers.flatMap { table.fileSystems(of: $0.chain) }
        }
        return images.contains(where: taints.contains) || store.trust.invalidLayer(among: blobs) != nil
    }

    private func info(_ blob: Blob) -> GateProtocol.BlobInfo {
        GateProtocol.BlobInfo(
            handle: blobs.open(blob).handle, digest: blob.key.blob, rawSize: blob.boundaries.rawSize,
            chunkCount: UInt32(blob.boundaries.count), residentCount: UInt32(blob.resident.count),
            residentBytes: blob.residentBytes, fullyCached: blob.isFullyCached)
    }
}
