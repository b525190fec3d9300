package import ChunkModel

/// The node's services for snapshots: directories that belong to root, and EROFS images. Thread-safe.
package protocol SnapshotHost: Sendable {
    /// The path of the directories of snapshot `id`: `fs` for its files, and `work` for overlayfs.
    func directory(of id: UInt64) -> String
    /// Makes the directories of a snapshot, unless they exist. `fs` gets the owner, group and mode of another
    /// snapshot's `fs` or of an image's root, as seen by root or in a user namespace.
    func makeDirectory(
        _ id: UInt64, like: GateProtocol.SnapshotLike, in namespace: UserNamespace?
    ) async throws(SnapshotError) -> MadeDirectory
    /// Removes the directories of a snapshot. It is no error if they do not exist.
    func removeDirectory(_ id: UInt64) async throws(SnapshotError)
    /// The bytes and inodes that `fs` uses.
    func usage(of id: UInt64) async throws(SnapshotError) -> SnapshotRecord.Usage
    /// Numbers of all snapshots that have directories.
    func directories() async throws(SnapshotError) -> [UInt64]

    /// Mounts the image that a layer belongs to, unless containerd has to unpack it. Repeating the call is cheap.
    /// - Throws: when the image is one of chunkd's and cannot be mounted now, or when its registry cannot say now
    ///   whether it is one.
    func take(_ layer: LayerTarget) async throws(SnapshotError) -> TakenLayer
    /// Compares chain IDs, lowest first, with the content of a native image. Throws `notFound` if it is not on the node.
    func match(_ chains: [Digest], with manifest: Digest) async throws(SnapshotError) -> ChainMatch
    /// Whether chunkd is absent, and reads of what a snapshot shows would need it.
    func isStranded(_ image: SnapshotRecord.Image) async throws(SnapshotError) -> Bool
    /// Mounts what a snapshot shows. Repeating the call is cheap.
    func mount(_ image: SnapshotRecord.Image) async throws(SnapshotError) -> MountedImage
    /// Mounts an image that is on the node. Fetches nothing.
    func keepMounted(_ image: SnapshotRecord.Image) async throws(SnapshotError)
    /// Bytes of the image on disk; none for an image that is not there.
    func usage(of image: SnapshotRecord.Image) async throws(SnapshotError) -> SnapshotRecord.Usage
    /// Releases an image that no snapshot shows any more. One of chunkd's is unmounted unless it has other users, and chunkd
    /// may remove it. An ordinary one waits for `releaseOrdinary`.
    func release(_ image: SnapshotRecord.Image) async throws(SnapshotError)
    /// Releases the ordinary images that none of these shows. Layers that one of these still needs get an image of their
    /// own first. False when some were used a moment ago, and are to be looked at again.
    func releaseOrdinary(but needed: [SnapshotRecord.Image]) async -> Bool
}

/// The directories of a snapshot, as they were found or made.
package struct MadeDirectory: Equatable, Sendable {
    package var isNew: Bool
    /// Whether the files below already have the owners of the user namespace, since containerd has changed them.
    package var isShifted: Bool = false
}

/// The answer to containerd about a layer.
package enum TakenLayer: Equatable, Sendable {
    /// The layer can be read through this image.
    case mounted(SnapshotRecord.Image)
    /// containerd unpacks the layers of this image.
    case left
    /// chunkd does not answer, or its registry does not allow it to see what the image is.
    case undecided(reason: String)
}

/// What the name of a snapshot says about a native image.
package enum ChainMatch: Equatable, Sendable {
    /// The name commits to all of the image's content.
    case whole
    /// It is the name of a lower layer, which other images may have too.
    case part
    /// It does not follow from the image's content.
    case wrong
}

/// An image whose files can be read in a directory.
package struct MountedImage: Equatable, Sendable {
    /// The name of the image in chunkgate.
    package var image: Digest
    package var path: String
}
