import ChunkCore
import Glibc
import ImageFormat
import LinuxSystem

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
    let isOCI: Bool
    /// Whether it is an OCI image that was made of a `FileList`.
    let isModel: Bool
    /// Whether it is to be mounted with the inode numbers that containers need: see `SpreadImage`.
    var isSpread: Bool = false
    /// Those numbers. Nil for a spread mount that release 0.6.0 has made.
    var numbers: InodeNumbers?

    /// The blobs whose layers it relies on. A built image may share them, but has its own metadata.
    var layers: [Blob] { isOCI ? blobs : [] }
    var bootstrapPath: String { directory + "/bootstrap.erofs" }
    var spreadPath: String { "\(directory)/\(SpreadImage.fileName)" }
    /// The file that is mounted.
    var sourcePath: String { isSpread ? spreadPath : bootstrapPath }
    /// An empty file. It exists while a mount that was replaced may still read through FUSE.
    var dependentNote: String { directory + "/replaced" }
    /// The directory on which the gate mounts the image.
    var mountPath: String { directory + "/mnt" }

    /// Limit of loop devices of one mount. The kernel keeps them afterwards, and finding one means listing them all.
    private static let maxLoopDevices: Int = 512
    /// Size from which a model's file is worth loop devices.
    private static let largeFileSize: UInt64 = 16 << 20

    var fitsLoopDevices: Bool { blobs.count <= Self.maxLoopDevices }
    var isLargeModel: Bool { isModel && blobs.contains { $0.boundaries.rawSize >= Self.largeFileSize } }
    /// Whether a new mount should bypass the page cache of the backing files (docs/internals/kernel.md, law 28). That is
    /// safe only for synced data.
    var isReadDirectly: Bool { isLargeModel && fitsLoopDevices && blobs.allSatisfy(\.isFullyCached) }

    /// Validates the bytes of its bootstrap, whose digest the caller has checked.
    func tree(of bootstrap: [UInt8]) throws(SystemError) -> BootstrapTree {
        do throws(ErofsError) { return try BootstrapTree(bootstrap, devices: blobs.map(\.boundaries.rawSize)) } catch {
            throw SystemError(EINVAL, "read the bootstrap", "\(error)")
        }
    }
}
