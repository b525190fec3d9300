import ChunkCore
import Glibc
import LinuxSystem

/// Loads, adds and removes images.
struct ImageStore {
    let records: ImageRecords
    let index: ImageReferences
    let blobs: BlobStore
    let withheld: WithheldImages

    /// Loads an image: its manifest is checked, its blobs are opened. `.notFound` when there is none.
    func image(_ digest: Digest) throws(StoreError) -> StoredImage {
        let path: String = try records.path(of: digest)
        let bootstrapSize = try attempt("load image \(digest)") { () throws(SystemError) in
            try records.bootstrapFile(digest).size()
        }
        let digests = try records.manifestDigests(of: digest)
        let opened: [Blob] = try digests.blobs.map(blobs.blob)
        let parts: OCIImageRecord? = try records.ociRecord(of: digest)
        if parts?.isOfModel != true { try Self.refuseFiles(among: opened, in: digest) }
        return StoredImage(
            digest: digest, digests: digests, directory: path, bootstrapSize: bootstrapSize, blobs: opened,
            isOCI: parts != nil, isModel: parts?.isOfModel == true)
    }

    /// An image that cannot be loaded never hides the others (invariant I5).
    func loadable(among digests: [Digest]) -> [StoredImage] {
        digests.compactMap { digest in tolerating("cannot load an image") { try image(digest) } }
    }

    /// A file's digest is no secret, so naming it must not give an image its bytes. chunkd checks access only for the
    /// files of models.
    static func refuseFiles(among blobs: [Blob], in image: Digest) throws(StoreError) {
        guard let blob: Blob = blobs.first(where: { $0.file != nil }) else { return }
        throw StoreError(.invalidLayer, "image \(image): layer \(blob.key.blob) is a model's file", errno: EINVAL)
    }

    /// Begins to add an image from files that an unprivileged process handed over. Everything is copied, hashed from the
    /// copy and checked against the manifest, which must hash to `digest`. `names` replace the digests of the blobs. They
    /// need no trust, since a blob's chunk index decides on its bytes, and is a part of its key.
    /// - Parameter prepare: called with the blobs and their chunk indexes before they are added.
    func addBlobs(
        of digest: Digest, manifest: File, bootstrap: File, indexes: [File], names: [Digest]? = nil,
        prepare: ([(key: ResidencyMap.Key, index: File)]) throws(StoreError) -> Void = { _ in }
    ) throws(StoreError) -> NativeImage {
        let bytes = try attempt("read manifest of \(digest)") { () throws(SystemError) in
            try manifest.contents(limit: Limits.maxManifestSize)
        }
        var digests = try ImageRecords.digests(of: bytes, expecting: digest)
        guard digests.blobs.count == indexes.count else {
            throw StoreError(
                .manifestMismatch,
                "image \(digest) has \(digests.blobs.count) blobs, \(indexes.count) chunk indexes were given",
                errno: EINVAL)
        }
        if let names {
            guard let named = digests.named(names) else {
                throw StoreError(
                    .manifestMismatch, "image \(digest) needs a distinct name for each blob", errno: EINVAL)
            }
            digests = named
        }
        try prepare(Array(zip(digests.blobs, indexes)))
        var sizes: [UInt64] = []
        for (key, file) in zip(digests.blobs, indexes) { sizes.append(try blobs.addBlob(key, index: file)) }
        let size: UInt64 = try attempt("add image \(digest)") { () throws(SystemError) in try bootstrap.size() }
        return NativeImage(
            digest: digest, manifest: bytes, digests: digests, isNamed: names != nil, devices: sizes,
            bootstrap: bootstrap, bootstrapSize: size)
    }

    /// Adds an image whose blobs are here. `place` puts its checked bootstrap at a path.
    func add(_ image: NativeImage, _ place: (String) throws(StoreError) -> Void) throws(StoreError) -> StoredImage {
        try addImage(image.digest, manifest: image.manifest) { directory throws(StoreError) in
            try place(directory + "/bootstrap.erofs")
            try Self.refuseFiles(among: try image.digests.blobs.map(blobs.blob), in: image.digest)
            if image.isNamed { try Self.write(OCIImageRecord(built: image.digest, image.digests), in: directory) }
        }
    }

    /// Adds an OCI image whose layers are here. `bootstrap` was made of them.
    /// The file system of one layer has no manifest.
    func addOCIImage(_ parts: OCIImageRecord, manifest: [UInt8], bootstrap: StagedBootstrap) throws(StoreError)
        -> StoredImage
    {
        try addImage(parts.manifest, manifest: manifest) { directory throws(StoreError) in
            try bootstrap.move(to: directory + "/bootstrap.erofs")
            try Self.write(parts, in: directory)
        }
    }

    private static func write(_ parts: OCIImageRecord, in directory: String) throws(StoreError) {
        try attempt("add image \(parts.manifest)") { () throws(SystemError) in
            try StoreFiles.writeNew(directory + "/parts", parts.encoded())
        }
    }

    /// Makes an image's directory. `fill` writes the bootstrap, and what else belongs there.
    private func addImage(
        _ digest: Digest, manifest bytes: [UInt8], fill: (_ directory: String) throws(StoreError) -> Void
    ) throws(StoreError) -> StoredImage {
        let path = records.directory.image(digest)
        let temporary = try attempt("add image \(digest)") { () throws(SystemError) in
            let temporary: String = try StoreFiles.stage(path)
            try Directory.create(temporary + "/mnt", mode: 0o755)
            try StoreFiles.writeNew(temporary + "/manifest", bytes)
            if !bytes.isEmpty { try withheld.markIfNeeded(digest, staged: temporary) }
            return temporary
        }
        try fill(temporary)
        records.forgetBootstrap(digest)
        try attempt("add image \(digest)") { () throws(SystemError) in
            // A disk that cannot be written any more is noticed here, not when the image is in use.
            // The snapshot of a layer is synced in chunksnap's ledger.
            if !bytes.isEmpty { try File(path: temporary + "/manifest", flags: O_RDONLY).sync() }
            try StoreFiles.commit(path)
        }
        index.noteAdded(digest)
        return try image(digest)
    }

    /// Removes an image, also one that does not load any more; returns the bytes that its files took on disk. Its blobs
    /// stay until `Store.removeUnnamedBlobs`.
    func remove(_ digest: Digest) throws(StoreError) -> UInt64 {
        let path: String = try records.path(of: digest)
        records.forgetBootstrap(digest)
        defer { if !Directory.exists(path) { index.noteRemoved(digest) } }
        return try StoreFiles.removeDirectory(path)
    }
}
