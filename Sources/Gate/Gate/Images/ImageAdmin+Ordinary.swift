import ChunkModel
import Glibc
import ImageFormat
import Integrity
import LinuxSystem
import Synchronization

// Ordinary images. The gate makes the bootstrap itself from the headers of the layers that the image's config names, so
// no other process can give a file another one's content.
extension ImageAdmin {
    /// Opens an ordinary image, and mounts it if `mount` is true. An image that is not here is made of its layers;
    /// `.notFound` names one that is missing.
    func openOrdinary(_ digest: Digest, _ files: [File], mount: Bool) throws(StoreError) -> StoredImage {
        do throws(StoreError) { return try openKnown(digest, mount: mount) } catch {
            guard error.code == .notFound || error.isDamage && !store.live.isAlive(digest), files.count == 2 else {
                throw error
            }
        }
        let manifest = try Self.document(files[0], expecting: digest, "manifest")
        let config: Digest
        let archives: [Digest]
        do throws(ImageDocument.Invalid) {
            config = try ImageDocument.config(ofManifest: manifest)
        } catch { throw StoreError(.manifestMismatch, "image \(digest): \(error)", errno: EINVAL) }
        let bytes = try Self.document(files[1], expecting: config, "config")
        do throws(ImageDocument.Invalid) {
            archives = try ImageDocument.diffIDs(ofConfig: bytes)
        } catch { throw StoreError(.manifestMismatch, "image \(digest): \(error)", errno: EINVAL) }
        var layers: [OrdinaryParts.Layer] = []
        for archive in archives { layers.append(try store.layers.layer(archive)) }
        guard OrdinaryParts.blobs(of: layers).count <= Limits.maxBlobsPerImage else {
            throw StoreError(.invalidBootstrap, "image \(digest): \(ImageDocument.tooManyDataLayers)", errno: EINVAL)
        }
        try blobs.requireRoom(for: [], besides: try store.directory.imageDigests().count)
        let bootstrap: [UInt8]
        do throws(StoreError) { bootstrap = try self.bootstrap(of: layers, uuid: digest) } catch {
            let vouched = archives.filter(store.trust.isVouched)
            guard error.errno == EINVAL, !vouched.isEmpty else { throw error }
            // These layers would be in the way of a right index.
            newLayers.withLock { layers in for archive in vouched { layers[archive] = nil } }
            _ = removeUnneeded()
            throw StoreError(error.code, "\(error); its lazy index may be invalid: recreate it", errno: EINVAL)
        }
        let parts = OrdinaryParts(
            manifest: digest, config: config, bootstrap: SHA256.hash(bootstrap), layers: layers)
        _ = try store.images.addOrdinary(parts, manifest: manifest, bootstrap: bootstrap)
        newLayers.withLock { layers in for archive in archives { layers[archive] = nil } }
        return try openKnown(digest, mount: mount)
    }

    /// Removes the layers of failed pulls, and returns the bytes freed. `list` has a line for each layer that stays.
    func removeLayers(but list: File?) throws(StoreError) -> UInt64 {
        guard let bytes = try? list?.contents(limit: Limits.maxManifestSize) else {
            throw StoreError(.limit, "the list of layers is missing or too long", errno: EINVAL)
        }
        let kept = Set(
            bytes.split(separator: 0x0A, maxSplits: 1 << 16).compactMap {
                Digest(hex: String(decoding: $0, as: UTF8.self))
            })
        newLayers.withLock { layers in layers = layers.filter { kept.contains($0.key) } }
        return removeUnneeded()
    }

    private static func document(_ file: File, expecting digest: Digest, _ what: String) throws(StoreError) -> [UInt8] {
        let bytes: [UInt8]
        do throws(SystemError) { bytes = try file.contents(limit: Limits.maxManifestSize) } catch {
            throw StoreError(error, "read the \(what)")
        }
        let found = SHA256.hash(bytes)
        guard found == digest else {
            throw StoreError(.digestMismatch, "a \(what) hashes to \(found), expected \(digest)", errno: EIO)
        }
        return bytes
    }

    /// The metadata of the layers' merged tree. Mounts of one image are one volume to overlayfs.
    private func bootstrap(of layers: [OrdinaryParts.Layer], uuid: Digest) throws(StoreError) -> [UInt8] {
        let keys = OrdinaryParts.blobs(of: layers)
        var tree = LayerTree()
        for layer in layers {
            let device = keys.firstIndex { $0.blob == layer.archive }.map { UInt16($0 + 1) } ?? 0
            tree.begin(device: device)
            try store.directory.layer(layer.archive).eachEntry { entry throws(LayerError) in try tree.apply(entry) }
        }
        var devices: [BootstrapWriter.Device] = []
        for key in keys {
            let blob = try store.blobs.blob(key)
            try store.trust.refuseFalseLayers(among: [blob])
            devices.append(.init(size: blob.boundaries.rawSize, tag: key.blob.hex))
        }
        do throws(ErofsError) {
            // overlayfs stores inode numbers of its lower volume in upper directories. Earlier releases numbered the
            // inodes differently, so this must be another volume than theirs.
            var id = Array(SHA256.hash(Array("chunkd volume 2\0".utf8) + uuid.rawBytes).rawBytes.prefix(16))
            // Version 8 (RFC 9562 section 5.8): a format of our own.
            id[6] = id[6] & 0x0F | 0x80
            id[8] = id[8] & 0x3F | 0x80
            let image = try BootstrapWriter.write(tree.fileTree(), devices: devices, uuid: id)
            let sizes = devices.map(\.size)
            let result: Result<Void, ErofsError> = image.withUnsafeBytes { raw in
                Result { () throws(ErofsError) in _ = try BootstrapValidator.validate(raw, devices: sizes) }
            }
            try result.get()
            return image
        } catch { throw StoreError(.invalidBootstrap, "image \(uuid): \(error)", errno: EINVAL) }
    }
}
