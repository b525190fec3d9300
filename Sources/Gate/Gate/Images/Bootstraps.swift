import ChunkCore
import Glibc
import ImageFormat
import Integrity

/// Writes the EROFS metadata of OCI images from the headers of their layers, merged or one by one.
/// The caller does not hold the turn.
struct Bootstraps {
    let store: Store
    /// Taken to open blobs, which must not overlap their removal.
    let turn: ImageTurn

    func build(_ recipe: BootstrapRecipe) throws(StoreError) -> StagedBootstrap {
        switch recipe.kind {
        case .merged(let model, let isDeferred):
            // Mounts of one image are one volume to overlayfs, which stores inode numbers of its lower volume in upper
            // directories. Earlier releases numbered the inodes differently, so this must be another volume than theirs.
            let bytes = try write(recipe.layers, model, into: LayerTree(), volume: "chunkd volume 2", recipe.image)
            return try StagedBootstrap(bytes, isDeferred: isDeferred, in: store.directory)
        case .single(let layer):
            // An earlier request has added it while this one waited.
            guard store.chain(of: LayerLinks.image(for: layer)) == nil else {
                throw StoreError(.busy, "layer \(layer.chain) is already on this node", errno: EEXIST)
            }
            return try StagedBootstrap(try single(recipe.layers, for: layer), in: store.directory)
        case .native(let image):
            return try StagedBootstrap(image.digests.bootstrap, in: store.directory, image.writeBootstrap)
        }
    }

    /// A UUID of version 8 (RFC 9562 section 5.8), whose format is our own.
    static func uuid(_ digest: Digest) -> [UInt8] {
        var id: [UInt8] = Array(digest.rawBytes.prefix(16))
        id[6] = id[6] & 0x0F | 0x80
        id[8] = id[8] & 0x3F | 0x80
        return id
    }

    /// One layer with its whiteouts. overlayfs tells the layers of a container apart by their volumes.
    private func single(
        _ layers: [OCIImageRecord.Layer], for snapshot: GateProtocol.SnapshotLayer
    ) throws(StoreError) -> [UInt8] {
        let lower = LowerSnapshots(snapshot.below, in: store, turn: turn)
        do throws(StoreError) {
            return try write(layers, nil, into: LayerTree(above: lower), volume: "chunkd layer 1", snapshot.chain)
        } catch { throw lower.failure ?? error }
    }

    private func write(
        _ layers: [OCIImageRecord.Layer], _ model: FileList?, into empty: consuming LayerTree, volume: String,
        _ name: Digest
    ) throws(StoreError) -> [UInt8] {
        let keys: [ResidencyMap.Key] = OCIImageRecord.blobs(of: layers)
        var tree: LayerTree = empty
        var numbers: [Digest: UInt16] = [:]
        for (slot, key) in keys.enumerated() { numbers[key.blob] = UInt16(slot + 1) }
        for layer in layers.prefix(model?.archives.count ?? layers.count) {
            tree.begin(device: numbers[layer.diffID] ?? 0)
            try store.directory.layer(layer.diffID).eachEntry { entry throws(LayerError) in try tree.apply(entry) }
        }
        let blobs: [Blob] = try turn.withLock { _ throws(StoreError) in try keys.map(store.blobs.blob) }
        try store.trust.refuseInvalidLayers(among: blobs)
        let devices: [BootstrapWriter.Device] = blobs.map { .init(size: $0.boundaries.rawSize, tag: $0.key.blob.hex) }
        do {
            if let model { try tree.add(model.files) { numbers[$0.layerID] ?? 0 } }
            let id: [UInt8] = Self.uuid(SHA256.hash(Array(volume.utf8) + [0] + name.rawBytes))
            let image: [UInt8] = try BootstrapWriter.write(tree.fileTree(), devices: devices, uuid: id)
            try image.withUnsafeBytes { _ = try BootstrapValidator.validate($0, devices: devices.map(\.size)) }
            return image
        } catch { throw StoreError(.invalidBootstrap, "image \(name): \(error)", errno: EINVAL) }
    }
}
