import ChunkModel

/// An image on disk whose manifest was checked and whose blobs are open.
struct StoredImage: Sendable {
    let digest: Digest
    let digests: ManifestDigests
    /// The image's directory.
    let directory: String
    let bootstrapSize: UInt64
    /// The blobs in device slot order. A blob may occur twice.
    let blobs: [Blob]
    /// Whether its metadata comes from the headers of layers.
    let isOrdinary: Bool

    /// The blobs whose layers it relies on. A built image may share them, but has its own metadata.
    var layers: [Blob] { isOrdinary ? blobs : [] }
    var bootstrapPath: String { directory + "/bootstrap.erofs" }
    /// The directory on which the gate mounts the image.
    var mountPath: String { directory + "/mnt" }
}
