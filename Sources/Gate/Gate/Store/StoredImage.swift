import ChunkModel

/// An image on disk whose manifest was checked and whose blobs are open.
package struct StoredImage: Sendable {
    package let digest: Digest
    package let digests: ManifestDigests
    /// The image's directory.
    package let directory: String
    package let bootstrapSize: UInt64
    /// The blobs in device slot order. A blob may occur twice.
    package let blobs: [Blob]
    /// Whether its metadata comes from the headers of layers.
    let isOrdinary: Bool

    /// The blobs whose layers it relies on. A built image may share them, but has its own metadata.
    package var layers: [Blob] { isOrdinary ? blobs : [] }
    package var bootstrapPath: String { directory + "/bootstrap.erofs" }
    /// The directory on which the gate mounts the image.
    package var mountPath: String { directory + "/mnt" }
}
