package import ChunkCore

/// The node's services for snapshots: directories that belong to root, layers, and native images. Thread-safe.
package protocol SnapshotHost: PullHost {
    /// The path of the directories of snapshot `id`: `fs` for its files, and `work` for overlayfs.
    func directory(of id: UInt64) -> String
    /// Makes the directories of a snapshot, unless they exist. `fs` gets the owner, group and mode of another
    /// snapshot's `fs` or of an image's root, as seen by root or in a user namespace.
    func makeDirectory(
        _ id: UInt64, like: GateProtocol.SnapshotLike, in namespace: UserNamespace?
    ) async throws(SnapshotError) -> MadeDirectory
    /// The number that identifies a snapshot's directory, made at the first call. Nil if chunkgate is too old for that.
    /// Throws `notFound` if there is no directory.
    func seal(of id: UInt64) async throws(SnapshotError) -> UInt64?
    /// Removes the directories or the layer of a snapshot. It is no error if they do not exist.
    func removeDirectory(_ id: UInt64) async throws(SnapshotError)
    /// Returns when the space of the removed snapshots is free.
    func awaitDeletion() async throws(SnapshotError)
    /// The bytes and inodes that `fs` uses, or that a layer uses once it is complete.
    func usage(of id: UInt64) async throws(SnapshotError) -> SnapshotRecord.Usage
    /// Numbers of all snapshots that have directories or layers.
    func directories() async throws(SnapshotError) -> [UInt64]

    // MARK: Layers of OCI images

    /// The directory with the files of a layer.
    func directory(ofLayer id: UInt64) -> String
    /// Keeps the layers of an image that is on the node for some minutes. Throws `notFound` if it is not there.
    func findLayer(_ image: SnapshotRecord.Image) async throws(SnapshotError)
    /// Makes the file system of a layer, unless it exists. Throws `notFound` if the node lacks the layer.
    func addLayer(_ layer: GateProtocol.SnapshotLayer) async throws(SnapshotError)
    /// Has chunkd fetch the layers of an image again, from `lowest` up to the image's chain.
    func fetchLayers(of image: SnapshotRecord.Image, from lowest: Digest) async throws(SnapshotError)
    /// Mounts layers, and returns whether all are complete. Throws `notFound` if some have to be added again.
    func mountLayers(_ ids: [UInt64]) async throws(SnapshotError) -> Bool

    // MARK: Overlays

    /// It has the empty directories `empty` and `upper`, and `work`, which makes an overlay read-only.
    var viewsDirectory: String { get }
    /// Migrates the directories of a stack whose layers are mounted. Without `mayWait` it takes a few seconds at most.
    /// - Returns: whether its overlay still needs `metacopy`.
    func migrate(_ stack: GateProtocol.Stack, mayWait: Bool) async throws(SnapshotError) -> Bool
    /// The empty file systems for an overlay of these mounted layers, or without any, of a native image.
    func padding(below ids: [UInt64]) async throws(SnapshotError) -> OverlayPadding
    /// The lower directories of a snapshot, in a form that containerd can give the owners of a user namespace.
    /// `empty` replaces the directory of its padding; nil if it cannot have any.
    func map(
        _ stack: GateProtocol.Stack, for id: UInt64, in namespace: UserNamespace
    ) async throws(SnapshotError) -> (lowers: [String], empty: String?)

    // MARK: Native images

    /// Compares chain IDs, lowest first, with the content of a native image. Throws `notFound` if it is not on the node.
    func match(_ chains: [Digest], with manifest: Digest) async throws(SnapshotError) -> ChainMatch
    /// Whether the image is on the node with all its data.
    func isComplete(_ image: SnapshotRecord.Image) async throws(SnapshotError) -> Bool
    /// Mounts an image, and returns its mount point. Repeating the call is cheap.
    func mount(_ image: SnapshotRecord.Image) async throws(SnapshotError) -> String
    /// Mounts an image that is on the node. Fetches nothing.
    func keepMounted(_ image: SnapshotRecord.Image) async throws(SnapshotError)
    /// Bytes of the image on disk once it is complete; none for an image that is not there.
    func usage(of image: SnapshotRecord.Image) async throws(SnapshotError) -> SnapshotRecord.Usage
    /// Releases an image that no snapshot shows any more. It is removed, unless it has other users or chunkd keeps it.
    func release(_ image: SnapshotRecord.Image) async throws(SnapshotError)
}

/// Empty file systems, which keep the inode numbers of the layers above them below 2^63 (docs/internals/kernel.md, law 33).
package struct OverlayPadding: Equatable, Sendable {
    /// It has them under the names 0, 1 and so on.
    package var directory: String
    /// The fewest that do.
    package var needed: Int
    /// A number that does too, and is the same for most stacks.
    package var uniform: Int
}

/// The directories of a snapshot, as they were found or made.
package struct MadeDirectory: Equatable, Sendable {
    package var isNew: Bool
    /// Whether the files below already have the owners of the user namespace, since containerd has changed them.
    package var isShifted: Bool = false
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
