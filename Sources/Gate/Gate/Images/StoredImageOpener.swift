import ChunkCore
import Glibc
import ImageFormat
import Integrity
import LinuxSystem
import Synchronization

/// Opens images for chunkd, and adds those that are missing or damaged. The caller holds `ImageAdmin.turn`.
///
/// The gate makes the bootstrap of an OCI image itself, from the headers of the layers that its config names, so
/// no other process can give a file another one's content.
struct StoredImageOpener {
    let store: Store
    let blobs: BlobTable
    let mounts: ImageMounts
    let remover: ImageRemover
    let turn: ImageTurn
    let log: GateLog
    var results = StepResults()

    /// Opens an image, and mounts it if `mount` is true. A missing image, or a damaged one that is not in use, is added
    /// from `files`. Without files the error is `.notFound`, and chunkd brings them.
    func open(
        _ digest: Digest, _ files: [File], blobCount: Int, names: [Digest]? = nil, mount: Bool
    ) throws(StoreError) -> StoredImage {
        do throws(StoreError) { return try openKnown(digest, mount: mount) } catch {
            if error.step != nil { throw error }
            if error.code != .notFound {
                remover.forgetMisplaced()
                guard error.isDamage, !store.live.isAlive(digest) else { throw error }
                log.log(.warning, "damaged image is replaced", ["image": "\(digest)", "error": "\(error)"])
            }
            guard !files.isEmpty else { throw StoreError(.notFound, error.message, errno: ENOENT) }
        }
        let image: NativeImage = try addBlobs(of: digest, files, blobCount: blobCount, names: names)
        if let staged: StagedBootstrap = try results.built?.outcome(for: []).get() {
            _ = try store.images.add(image, staged.move)
        } else if image.bootstrapSize <= SlowStep.maxQuickBytes {
            _ = try store.images.add(image, image.writeBootstrap)
        } else {
            throw StoreError(lacking: .build(BootstrapRecipe(kind: .native(image), image: digest, layers: [])))
        }
        return try openKnown(digest, mount: mount)
    }

    private func openKnown(_ digest: Digest, mount: Bool) throws(StoreError) -> StoredImage {
        let image = try blobs.load(digest)
        if mount, image.bootstrapSize == StagedBootstrap.deferred.count {
            throw StoreError(.notFound, "image \(digest) has no bootstrap yet", errno: ENOENT)
        }
        if mount, !results.isSynced, image.isLargeModel, image.blobs.allSatisfy(\.isComplete),
            !image.blobs.allSatisfy(\.isFullyCached), try !mounts.isMounted(digest)
        {
            throw StoreError(lacking: .sync(digest, image.blobs.map(blobs.open)))
        }
        if mount { try mounts.mount(image, after: results) }
        return image
    }

    private func addBlobs(
        of digest: Digest, _ files: [File], blobCount: Int, names: [Digest]?
    ) throws(StoreError) -> NativeImage {
        guard files.count == 2 + blobCount, blobCount <= Limits.maxBlobsPerImage else {
            throw StoreError(.manifestMismatch, "\(files.count) files for \(blobCount) blobs", errno: EINVAL)
        }
        for file in files where file.seals & 0xE != 0xE {
            throw StoreError(
                .manifestMismatch, "a file that is not a sealed memory file was passed", errno: EINVAL)
        }
        try requireShare(chunks: try BlobTable.chunkCount(of: files[2...]), of: digest)
        return try store.images.addBlobs(
            of: digest, manifest: files[0], bootstrap: files[1], indexes: Array(files[2...]), names: names,
            prepare: { all throws(StoreError) in try admit(all.filter { !blobs.contains($0.key) }, of: digest) })
    }

    /// Requires room for new blobs. If their chunk indexes are large, a step adds them, with one turn for each.
    private func admit(_ new: [(key: ResidencyMap.Key, index: File)], of image: Digest) throws(StoreError) {
        let chunks: Int = try BlobTable.chunkCount(of: new.map(\.index))
        try blobs.requireRoom(blobs: new.count, chunks: chunks, besides: try store.imageCount())
        let bytes = UInt64(chunks * BlobTable.indexEntrySize)
        guard bytes > SlowStep.maxQuickBytes, !results.hasAddedBlobs else { return }
        throw StoreError(
            lacking: .read(image, bytes: bytes) { [store, blobs, turn] results in
                results.hasAddedBlobs = true
                // The repeated request meets the same error, and reports it.
                try? new.forEach { key, index in
                    try turn.withLock { _ throws(StoreError) in
                        try blobs.requireRoom(blobs: 1, chunks: try BlobTable.chunkCount(of: [index]), besides: 0)
                        _ = try store.blobs.addBlob(key, index: index)
                        _ = blobs.open(try store.blobs.blob(key))
                    }
                }
            })
    }

    /// An image that is stored stays usable, whatever its size.
    private func requireShare(chunks: Int, of image: Digest) throws(StoreError) {
        if !Directory.exists(store.directory.image(image)) { try BlobTable.requireShare(chunks: chunks, of: image) }
    }

    private func requireRoom(for image: Digest, of layers: [OCIImageRecord.Layer]) throws(StoreError) {
        let stored: [Blob] = try OCIImageRecord.blobs(of: layers).map(store.blobs.blob)
        try requireShare(chunks: stored.reduce(0) { $0 + $1.boundaries.count }, of: image)
        try blobs.requireRoom(besides: try store.imageCount())
    }

    // MARK: OCI images

    /// Opens an OCI image, and mounts it if `mount` is true. An image that is not here is made of its layers;
    /// `.notFound` names one that is missing. A third file defers its bootstrap.
    func openOCIImage(_ digest: Digest, _ files: [File], mount: Bool) throws(StoreError) -> StoredImage {
        do throws(StoreError) { return try openKnown(digest, mount: mount) } catch {
            guard error.code == .notFound || error.isDamage && !store.live.isAlive(digest), files.count >= 2 else {
                throw error
            }
            if error.code != .notFound, results.built == nil {
                ToleratedErrors.note("damaged image is replaced", error)
            }
        }
        let manifest = try Self.document(files[0], expecting: digest, "manifest")
        let (config, diffIDs, model) = try Self.contents(of: digest, manifest: manifest, config: files[1])
        let layers: [OCIImageRecord.Layer] = try results.layers(diffIDs, of: digest, in: store)
        guard model != nil || OCIImageRecord.blobs(of: layers).count <= Limits.maxBlobsPerImage else {
            throw StoreError(.invalidBootstrap, "image \(digest): \(ImageDocument.tooManyDataLayers)", errno: EINVAL)
        }
        try requireRoom(for: digest, of: layers)
        try checkKinds(of: layers, files: model?.contents ?? [], in: digest)
        guard let built: BuiltBootstrap = results.built else {
            let kind: BootstrapRecipe.Kind = .merged(model: model, isDeferred: files.count > 2 && !mount)
            throw StoreError(lacking: .build(BootstrapRecipe(kind: kind, image: digest, layers: layers)))
        }
        let bootstrap: StagedBootstrap
        switch try built.outcome(for: layers) {
        case .success(let staged): bootstrap = staged
        case .failure(let error):
            let attested = diffIDs.filter(store.trust.isAttested)
            guard error.errno == EINVAL, !attested.isEmpty else { throw error }
            // These layers would be in the way of a right index.
            remover.newLayers.forget(where: attested.contains)
            _ = remover.removeUnneeded()
            throw StoreError(error.code, "\(error); its lazy index may be invalid: recreate it", errno: EINVAL)
        }
        let parts = OCIImageRecord(manifest: digest, config: config, bootstrap: bootstrap.digest, layers: layers)
        _ = try store.images.addOCIImage(parts, manifest: manifest, bootstrap: bootstrap)
        remover.newLayers.forget(where: Set(diffIDs).contains)
        return try openKnown(digest, mount: mount)
    }

    /// The layers of an OCI image for containers, from its manifest and config. Those in `wanted` must be here.
    func layers(ofPull digest: Digest, _ files: [File], wanted: Set<Digest>) throws(StoreError) -> [PullTable.Layer] {
        let manifest: [UInt8] = try Self.document(files[0], expecting: digest, "manifest")
        let (_, diffIDs, model) = try Self.contents(of: digest, manifest: manifest, config: files[1])
        // Anyone can compute the layer IDs of a model, and list them in a container image.
        guard model == nil else { throw StoreError(.invalidLayer, "image \(digest) is a model", errno: EINVAL) }
        let layers: [OCIImageRecord.Layer] = try results.layers(diffIDs.filter(wanted.contains), of: digest, in: store)
        try checkKinds(of: layers, files: [], in: digest)
        if store.pulls.table.withLock({ $0[digest] == nil }) { try requireRoom(for: digest, of: layers) }
        return zip(ChainID.all(of: diffIDs), diffIDs).map(PullTable.Layer.init)
    }

    /// The config for an image's record, its layers, and its files if it is a model.
    private static func contents(
        of digest: Digest, manifest: [UInt8], config file: File
    ) throws(StoreError) -> (config: Digest, layers: [Digest], model: FileList?) {
        do {
            let isModel: Bool = FileList.isModel(manifest: manifest)
            var bytes: [UInt8] = []
            if !isModel || FileList.needsConfig(manifest: manifest) {
                let config: Digest = try ImageDocument.config(ofManifest: manifest)
                bytes = try document(file, expecting: config, "config")
                if !isModel { return (config, try ImageDocument.diffIDs(ofConfig: bytes), nil) }
            }
            let model: FileList = try FileList(manifest: manifest, config: bytes)
            return (digest, model.layerIDs, model)
        } catch let error as StoreError { throw error } catch {
            throw StoreError(.manifestMismatch, "image \(digest): \(error)", errno: EINVAL)
        }
    }

    /// Requires that the last layers are these files, and that all others are archives.
    private func checkKinds(of layers: [OCIImageRecord.Layer], files: [FileContent], in image: Digest)
        throws(StoreError)
    {
        let archives: [ResidencyMap.Key] = OCIImageRecord.blobs(of: Array(layers.dropLast(files.count)))
        try ImageStore.refuseFiles(among: try archives.map(store.blobs.blob), in: image)
        let stored: [Blob] = try OCIImageRecord.blobs(of: Array(layers.suffix(files.count))).map(store.blobs.blob)
        guard stored.compactMap(\.file) == files else {
            throw StoreError(
                .invalidLayer, "image \(image): an archive was attested as one of its files", errno: EINVAL)
        }
    }

    private static func document(_ file: File, expecting digest: Digest, _ what: String) throws(StoreError) -> [UInt8] {
        let bytes: [UInt8] = try attempt("read the \(what)") { () throws(SystemError) in
            try file.contents(limit: Limits.maxManifestSize)
        }
        try requireDigest(SHA256.hash(bytes), digest, of: "a \(what)")
        return bytes
    }
}
