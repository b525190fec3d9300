import ChunkCore
import Glibc
import ImageFormat
import Integrity

/// Writes the EROFS metadata of OCI images from the headers of their layers, merged or one by one.
/// The caller does not hold the turn.
struct Bootstraps {
    private static let layerVolume: String = "chunkd layer 1"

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

    /// The bootstrap that was written when the recipe's layer arrived; nil if there is none.
    func early(_ recipe: BootstrapRecipe) throws(StoreError) -> StagedBootstrap? {
        guard case .single(let layer) = recipe.kind,
            var bytes = store.layers.bootstraps.take(recipe.layers[0].diffID, isLowest: layer.below.isEmpty),
            (try? BootstrapWriter.setUUID(Self.uuid(ofVolume: Self.layerVolume, layer.chain), &bytes)) != nil
        else { return nil }
        _ = try validBlobs(of: recipe.layers)
        return try StagedBootstrap(bytes, in: store.directory)
    }

    private static func uuid(ofVolume volume: String, _ name: Digest) -> [UInt8] {
        uuid(SHA256.hash(Array(volume.utf8) + [0] + name.rawBytes))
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
            return try write(layers, nil, above: lower, volume: Self.layerVolume, snapshot.chain, budget)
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
        let blobs: [Blob] = try validBlobs(of: layers)
        let devices: [BootstrapWriter.Device] = blobs.map { .init(size: $0.boundaries.rawSize, tag: $0.key.blob.hex) }
        do {
            if let model { try tree.add(model.files) { numbers[$0.layerID] ?? 0 } }
            return try Self.write(
                tree, devices: devices, uuid: Self.uuid(ofVolume: volume, name), maxSize: budget.bootstrapSize)
        } catch {
            budget.note(error)
            throw StoreError(.invalidBootstrap, "image \(name): \(error)", errno: EINVAL)
        }
    }

    private func validBlobs(of layers: [OCIImageRecord.Layer]) throws(StoreError) -> [Blob] {
        let blobs = try turn.withLock { _ throws(StoreError) in
            try OCIImageRecord.blobs(of: layers).map(store.blobs.blob)
        }
        try store.trust.refuseInvalidLayers(among: blobs)
        return blobs
    }

    /// A bootstrap that has passed the validator.
    static func write(
        _ tree: LayerTree, devices: [BootstrapWriter.Device], uuid: [UInt8] = Array(repeating: 0, count: 16),
        maxSize: Int
    ) throws -> [UInt8] {
        let image = try BootstrapWriter.write(tree.fileTree(), devices: devices, uuid: uuid, maxSize: maxSize)
        try image.withUnsafeBytes { _ = try BootstrapValidator.validate($0, devices: devices.map(\.size)) }
        return image
    }
}
