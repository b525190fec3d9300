import ChunkCore
import Glibc
import Integrity
import LinuxSystem
import Synchronization

/// The manifests, layer lists and bootstraps of the images on disk. Opens no blob. Thread-safe.
final class ImageRecords: Sendable {
    let directory: StoreDirectory
    /// One open file per bootstrap, which chunkd gets too: `LiveImages` asks the kernel whether there is another.
    private let bootstraps = Mutex<[Digest: File]>([:])

    init(_ directory: StoreDirectory) { self.directory = directory }

    /// The directory of an image; `.notFound` when there is none.
    func path(of digest: Digest) throws(StoreError) -> String {
        let path = directory.image(digest)
        guard Directory.exists(path) else {
            throw StoreError(.notFound, "image \(digest) is not on this node", errno: ENOENT)
        }
        return path
    }

    /// The digests that an image's manifest names, or its record if it has one.
    func manifestDigests(of digest: Digest) throws(StoreError) -> ManifestDigests {
        if let parts = try parts(of: digest) { return parts.digests }
        let bytes = try attempt("read manifest of image \(digest)") { () throws(SystemError) in
            try StoreFiles.read(directory.image(digest) + "/manifest", limit: Limits.maxManifestSize)
        }
        return try Self.digests(of: bytes, expecting: digest)
    }

    static func digests(of manifest: [UInt8], expecting digest: Digest) throws(StoreError) -> ManifestDigests {
        try requireDigest(SHA256.hash(manifest), digest, of: "manifest")
        do throws(ManifestDigests.Invalid) {
            return try ManifestDigests(manifest: manifest)
        } catch { throw StoreError(.manifestMismatch, "image \(digest): \(error)", errno: EINVAL) }
    }

    /// The record of an OCI image; nil for an image of chunkd's own.
    func ociRecord(of digest: Digest) throws(StoreError) -> OCIImageRecord? {
        try parts(of: digest).flatMap { $0.isOfBuiltImage ? nil : $0 }
    }

    /// The record of an image whose manifest does not name its blobs; nil for any other.
    private func parts(of digest: Digest) throws(StoreError) -> OCIImageRecord? {
        let path = directory.image(digest) + "/parts"
        guard Directory.exists(path) else { return nil }
        let bytes = try attempt("read the layers of image \(digest)") { () throws(SystemError) in
            // 2,048 layers × 136 bytes.
            try StoreFiles.read(path, limit: 512 << 10)
        }
        guard let parts = OCIImageRecord(decoding: bytes), parts.manifest == digest else {
            throw StoreError(.digestMismatch, "the record of image \(digest) is damaged", errno: EIO)
        }
        return parts
    }

    /// An image's bootstrap, for reading only; ENOENT when there is no such image.
    func bootstrap(of digest: Digest) throws(StoreError) -> File {
        try attempt("bootstrap of image \(digest)") { () throws(SystemError) in try bootstrapFile(digest) }
    }

    func bootstrapFile(_ digest: Digest) throws(SystemError) -> File {
        if let open = bootstraps.withLock({ $0[digest] }) { return open }
        let file = try File(path: directory.image(digest) + "/bootstrap.erofs", flags: O_RDONLY | O_NOFOLLOW)
        return bootstraps.withLock { table in
            if let first = table[digest] { return first }
            table[digest] = file
            return file
        }
    }

    /// The number of inodes that a bootstrap's superblock states; 0 if it cannot be read.
    func inodeCount(of digest: Digest) -> UInt64 {
        var field = ByteReader((try? bootstrapFile(digest).bytes(at: 1024 + 16, count: 8)) ?? [])
        return field.integer() ?? 0
    }

    func forgetBootstrap(_ digest: Digest) { bootstraps.withLock { _ = $0.removeValue(forKey: digest) } }

    /// Checks a bootstrap's digest again, before a mount: its file may have rotted since it was added. Then calls
    /// `body` with its bytes.
    func withBootstrap(
        of image: StoredImage, known: FileDigests = FileDigests(),
        _ body: (UnsafeRawBufferPointer) throws(StoreError) -> Void
    ) throws(StoreError) {
        let file: File = try bootstrap(of: image.digest)
        let found: Digest = try attempt("bootstrap of image \(image.digest)") { () throws(SystemError) in
            try known.digest(of: FileDigests.Input(file))
        }
        guard found == image.digests.bootstrap else {
            throw StoreError(
                .digestMismatch,
                "bootstrap of \(image.digest) hashes to \(found), expected "
                    + "\(image.digests.bootstrap): remove the image and mount it again", errno: EIO)
        }
        try StoreFiles.withMapped(file, body)
    }
}
