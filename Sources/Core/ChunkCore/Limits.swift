/// Limits that several modules share, each with its calculation.
package enum Limits {
    /// EROFS block, page and chunk alignment, in bytes.
    package static let blockSize = 4096
    /// Maximum size of a chunk in bytes. One verification buffer must hold it.
    package static let maxChunkSize = 4 << 20
    /// Maximum number of chunks per blob: 1 Mi × 512 KiB ≈ 512 GiB of raw data, and a residency map of 128 KiB.
    package static let maxChunksPerBlob = 1 << 20
    /// Maximum number of blobs (EROFS devices) per container image: one for each distinct layer with file data. Docker
    /// builds no more layers, and their descriptors fit one SCM_RIGHTS message, which has at most 253.
    package static let maxBlobsPerImage = 127
    /// Maximum number of layers of an OCI image, with or without file data. overlayfs stacks no more.
    package static let maxLayersPerImage: Int = 500
    /// Maximum number of layers of a model. Each may be a blob, so no mount has more devices: a quarter of the blobs
    /// that the gate can hold.
    package static let maxFilesPerModel: Int = 2048
    /// Maximum size of a model's file in bytes: 1 Mi chunks × 1 MiB = 1 TiB.
    package static let maxFileSize: UInt64 = UInt64(maxChunksPerBlob) * UInt64(FileContent.chunkSize)
    /// Maximum size of a model in bytes: half of the chunks that the gate can hold.
    package static let maxModelSize: UInt64 = 8 << 40
    /// Maximum size of an image manifest or index in bytes (recommended by the distribution spec).
    package static let maxManifestSize = 4 << 20
    /// Maximum size of a chunk index file in bytes: 48-byte header, 40 bytes per entry, 56 bytes of table framing.
    package static let maxChunkIndexSize = 48 + 16 + maxChunksPerBlob * 40 + 40
    /// Maximum size of a bootstrap in bytes: 100,000 files take about 10 MB; 1 GiB leaves room for the largest trees.
    package static let maxBootstrapSize = 1 << 30
    /// Maximum size of a layer's headers in bytes: 4 Mi entries × 4 KiB. An entry has about 750, with a pax header 1,800.
    /// They are only streamed; compressed, they are limited to `maxBootstrapSize`.
    package static let maxLayerHeaders: UInt64 = 16 << 30
}
