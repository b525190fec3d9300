package import ChunkCore

/// A container snapshot as containerd knows it (containerd, core/snapshots, `Info`).
package struct SnapshotRecord: Equatable, Sendable {
    /// The kind of a snapshot, which decides what can be done with it.
    package enum Kind: String, Sendable {
        /// Read only, of a container that writes nothing.
        case view
        /// Writable: a container's, or a layer that is being unpacked.
        case active
        /// Read only for ever, and the parent of others.
        case committed
    }

    /// What chunkd provides for a snapshot: one layer of an OCI image, or a whole native image.
    package struct Image: Hashable, Sendable {
        package var manifest: Digest
        /// The reference by which it is fetched.
        package var reference: String
        /// For a layer of an OCI image, its chain ID. Nil for a native image, which all of its layers show as a whole.
        package var chain: Digest?

        /// The digest of what the snapshot shows. Snapshots with the same one show the same files.
        package var content: Digest { chain ?? manifest }
    }

    /// Bytes on disk and inodes.
    package struct Usage: Equatable, Sendable {
        package var bytes: UInt64 = 0
        package var inodes: UInt64 = 0
    }

    /// The number, which names its directory and is never used again.
    package var id: UInt64
    /// containerd's key, or its name once it is committed.
    package var name: String
    package var parent: String?
    package var kind: Kind
    /// Nanoseconds since 1970.
    package var created: Int64
    package var updated: Int64
    package var labels: [String: String]
    /// The image; nil when it has a directory of its own.
    package var image: Image?
    /// The usage, measured when it was committed.
    package var usage = Usage()

    /// Whether it is one layer of an OCI image that chunkd provides.
    var isLayer: Bool { image?.chain != nil }
    /// The native image that it stands for, together with its ancestors.
    var nativeImage: Image? { isLayer ? nil : image }

    package init(
        id: UInt64 = 0, name: String, parent: String?, kind: Kind, created: Int64, labels: [String: String],
        image: Image? = nil
    ) {
        self.id = id
        self.name = name
        self.parent = parent
        self.kind = kind
        self.created = created
        updated = created
        self.labels = labels
        self.image = image
    }
}

/// The reason why a snapshot could not be prepared, committed or removed.
package struct SnapshotError: Error, Equatable, Sendable, CustomStringConvertible {
    /// Closed set; the raw value is a metric label.
    package enum Code: String, Sendable, CaseIterable {
        case invalid
        case notFound = "not_found"
        case exists
        /// The snapshot is of another kind, or has children.
        case precondition
        /// chunkgate, the disk or a registry could not do it now.
        case unavailable
    }

    /// chunkd cannot reserve the space of an image.
    static let noSpace = SnapshotError(
        .unavailable, "no space left on this node's disk for the image, even after eviction: see chunkd's log")

    /// The client has left, so nothing has failed.
    static let cancelled: SnapshotError = SnapshotError(.unavailable, "the pull was cancelled")

    package let code: Code
    /// The message: what failed, and what was expected and found.
    package let message: String

    package init(_ code: Code, _ message: String) {
        self.code = code
        self.message = message
    }

    package var description: String { message }
}
