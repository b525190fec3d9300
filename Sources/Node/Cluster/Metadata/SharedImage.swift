import Catalogue
import ChunkCore
import Integrity
import LinuxSystem

/// One image as peers know it: its names on the wire, and the files that a mount needs before the first chunk. A value.
struct SharedImage {
    typealias Opener = @Sendable () async throws -> File

    /// The key for the names; nil for a public image.
    let key: ManifestKey?
    /// What `key` was made from.
    var imageKey: ImageKey?
    var identity: ImageIdentity
    let repository: String
    let keys: [BlobKey]
    /// Its blobs' ids, in order. Never empty: an image without blobs has nothing to share.
    let blobs: [WireID]
    /// The key of each blob: the image's, or a model file's own.
    let blobKeys: [ManifestKey?]
    /// The digests of its parts, by their numbers on the wire: the bootstrap, then chunk index and seek table of each
    /// blob. Nil where a raw blob has no seek table. An OCI image has none.
    let digests: [Digest?]
    /// Opens the parts that are here.
    var offered: [Digest: Opener] = [:]
    /// Nil for an image without parts.
    var provider: MetadataProvider?
    /// Its layers that are also shared by themselves.
    var layers: Set<HeldLayer> = []

    /// Nil for an image without blobs.
    init?(
        _ image: Digest, from repository: String, keys: [BlobKey], digests: [Digest?], key: ManifestKey?,
        fileKeys: [Digest: ManifestKey]
    ) {
        identity = ImageIdentity(image, from: repository, key: key)
        blobKeys = keys.map { fileKeys[$0.blob] ?? key }
        blobs = zip(keys, blobKeys).map { WireID.blob($0.blob, index: $0.index, key: $1) }
        (self.repository, self.keys, self.digests, self.key) = (repository, keys, digests, key)
        if blobs.isEmpty { return nil }
    }

    /// The ids of its blobs, and those that they have as layers.
    var ids: [WireID] { blobs + layers.compactMap(\.id) }

    /// Nodes that have the parts are found by their interest in the first blob.
    var parts: PartSet { PartSet(nativeParts: digests, firstBlob: blobs[0], key: key) }

    /// Nil when the image has no such part.
    func part(_ digest: Digest, size: UInt64) -> PeerPart? {
        digests.firstIndex(of: digest).map { parts.part($0, limit: size) }
    }
}
