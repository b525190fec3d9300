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

    func build(_ recipe: BootstrapRecipe, within budget: BuildBudget) throws(StoreError) -> StagedBootstrap {
        switch recipe.kind {
        case .merged(let model, let isDeferred):
            // Mounts of one image are one volume to overlayfs, which stores inode numbers of its lower volume in upper
            // directories. Earlier releases numbered the inodes differently, so this must be another volume than theirs.
            let bytes = try write(recipe.layers, model, above: nil, volume: "chunkd volume 2", recipe.image, budget)
            return try StagedBootstrap(bytes, isDeferred: isDeferred, in: store.directory)
        case .single(let layer):
            // An earlier request has added it while this one waited.
            guard store.chain(of: LayerLinks.image(for: layer)) == nil else {
                throw StoreError(.busy, "layer \(layer.chain) is already on this node", errno: EEXIST)
            }
            return try StagedBootstrap(try single(recipe.layers, for: layer, budget), in: store.directory)
        case .native(let image):
            try budget.charge(reading: image.bootstrapSize)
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
        _ layers: [OCIImageRecord.Layer], for snapshot: GateProtocol.SnapshotLayer, _ budget: BuildBudget
    ) throws(StoreError) -> [UInt8] {
        let lower = LowerSnapshots(snapshot.below, in: store, turn: turn, budget: budget)
        do throws(StoreError) {
            return try write(layers, nil, above: lower, volume: "chunkd layer 1", snapshot.chain, budget)
        } catch { throw lower.failure ?? error }
    }

    private func write(
        _ layers: [OCIImageRecord.Layer], _ model: FileList?, above lower: LowerSnapshots?, volume: String,
        _ name: Digest, _ budget: BuildBudget
    ) throws(StoreError) -> [UInt8] {
        let keys: [ResidencyMap.Key] = OCIImageRecord.blobs(of: layers)
        var tree = LayerTree(maxSize: budget.treeSize, above: lower)
        var numbers: [Digest: UInt16] = [:]
        for (slot, key) in keys.enumerated() { numbers[key.blob] = UInt16(slot + 1) }
        for layer in layers.prefix(model?.archives.count ?? layers.count) {
            tree.begin(device: numbers[layer.diffID] ?? 0)
            try store.directory.layer(layer.diffID).eachEntry { entry throws(LayerError) in
                do throws(LayerError) { try tree.apply(entry) } catch {
                    budget.note(error)
                    throw error
                }
            }
        }
        let blobs: [Blob] = try turn.withLock { _ throws(StoreError) in try keys.map(store.blobs.blob) }
        try store.trust.refuseInvalidLayers(among: blobs)
        let devices: [BootstrapWriter.Device] = blobs.map { .init(size: $0.boundaries.rawSize, tag: $0.key.blob.hex) }
        do {
            if let model { try tree.add(model.files) { numbers[$0.layerID] ?? 0 } }
            let id: [UInt8] = Self.uuid(SHA256.hash(Array(volume.utf8) + [0] + name.rawBytes))
            let image: [UInt8] = try BootstrapWriter.write(
                tree.fileTree(), devices: devices, uuid: id, maxSize: budget.bootstrapSize)
            try image.withUnsafeBytes { _ = try BootstrapValidator.validate($0, devices: devices.map(\.size)) }
            return image
        } catch {
            budget.note(error)
            throw StoreError(.invalidBootstrap, "image \(name): \(error)", errno: EINVAL)
        }
    }
}
