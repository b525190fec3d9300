import ChunkCore
import FetchScheduling
import OCISpec

/// A blob in a repository from which containerd has pulled it as part of some image, in that image's compression.
package struct PulledBlob: Equatable, Sendable {
    let repository: Reference
    let stored: Descriptor
    /// Nil for a blob of a native image.
    let compression: MediaTypes.LayerCompression?

    package init(_ stored: Descriptor, compression: MediaTypes.LayerCompression?, in repository: Reference) {
        self.repository = repository
        self.stored = stored
        self.compression = compression
    }

    /// Whether an image's description is of the same bytes.
    func matches(_ description: BlobDescription) -> Bool {
        description.stored.digest == stored.digest && description.stored.size == stored.size
            && compression.map { description.form == .archive($0) } ?? true
    }

    /// The description of an archive that is read from its beginning, and has the chunks of `other`.
    func stream(like other: BlobDescription) -> BlobDescription? {
        guard let compression, other.layout.index.file == nil else { return nil }
        return BlobDescription(
            layout: other.layout, origins: [ImageOrigin(reference: repository, provenAt: 0)], stored: stored,
            form: .archive(compression), manifest: stored.digest
        ).withoutCheckpoints
    }
}
