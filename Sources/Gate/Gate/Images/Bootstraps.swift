import ChunkCore
import Glibc
import ImageFormat
import Integrity

/// Writes the EROFS metadata of OCI images from the headers of their layers, merged or one by one.
struct Bootstraps {
    let store: Store

    /// The merged tree. Mounts of one image are one volume to overlayfs.
    func merged(_ layers: [OCIImageRecord.Layer], _ model: FileList?, of image: Digest) throws(StoreError) -> [UInt8] {
        // overlayfs stores inode numbers of its lower volume in upper directories. Earlier releases numbered the
        // inodes differently, so this must be another volume than theirs.
        try write(layers, model, into: LayerTree(), volume: "chunkd volume 2", image)
    }

    /// One layer with its whiteouts. overlayfs tells the layers of a container apart by their volumes.
    func single(_ layer: OCIImageRecord.Layer, chain: Digest, above lower: LowerSnapshots) throws(StoreError) -> [UInt8]
    {
        do throws(StoreError) {
            return try write([layer], nil, into: LayerTree(above: lower), volume: "chunkd layer 1", chain)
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
        var devices: [BootstrapWriter.Device] = []
        for key in keys {
            let blob: Blob = try store.blobs.blob(key)
            try store.trust.refuseInvalidLayers(among: [blob])
            devices.append(.init(size: blob.boundaries.rawSize, tag: key.blob.hex))
        }
        do {
            if let model { try tree.add(model.files) { numbers[$0.layerID] ?? 0 } }
            var id: [UInt8] = Array(SHA256.hash(Array(volume.utf8) + [0] + name.rawBytes).rawBytes.prefix(16))
            // Version 8 (RFC 9562 section 5.8): a format of our own.
            id[6] = id[6] & 0x0F | 0x80
            id[8] = id[8] & 0x3F | 0x80
            let image: [UInt8] = try BootstrapWriter.write(tree.fileTree(), devices: devices, uuid: id)
            try image.withUnsafeBytes { _ = try BootstrapValidator.validate($0, devices: devices.map(\.size)) }
            return image
        } catch { throw StoreError(.invalidBootstrap, "image \(name): \(error)", errno: EINVAL) }
    }
}
