import ChunkCore
import ImageFormat
import LinuxSystem

/// One image in a file system that this process serves, and the numbers of its files. Upper directories of overlays store
/// the kernel's numbers, so they must not change between releases.
struct TreeContent: Sendable {
    /// A blob's file, which has its bytes where a read was allowed.
    struct Blob: Sendable {
        let inode: UInt64
        let data: File
    }

    static let rootNode: UInt64 = 1
    /// A bootstrap has at most 1 GiB, in units of 32 bytes.
    private static let inodeBits: UInt64 = 25
    /// Together with the inode and its spacing, this leaves four bits to overlayfs.
    private static let maxSlot: UInt64 = 1 << 24 - 1

    let image: Digest
    let mountPath: String
    let tree: BootstrapTree
    let paths = InodePaths()
    /// In the order of the device table.
    var blobs: [Blob] = []
    /// Tells it from the other layers in `LayerTrees`. 0 if it has the file system to itself.
    var slot: UInt64 = 0
    /// The factor from the bootstrap's inode numbers to those that programs see.
    var spacing: UInt64 = 1
    /// Whether a lookup of its directory in `LayerTrees` fails.
    var isHidden = false

    static func slot(ofSnapshot id: UInt64) -> UInt64 { id % maxSlot + 1 }
    static func slot(ofNode node: UInt64) -> UInt64 { node >> 32 }

    /// The kernel's number of an inode. It gives the file system's root 1, and 0 means none.
    func node(_ inode: UInt64) -> UInt64 { slot == 0 && inode == tree.root ? Self.rootNode : slot << 32 + inode + 2 }

    /// The inode of a node. A number that the kernel never got is an error for the tree.
    func inode(_ node: UInt64) -> UInt64 { node == Self.rootNode ? tree.root : (node &- 2) & 0xFFFF_FFFF }

    /// The number that programs see.
    func number(_ inode: UInt64) -> UInt64 { (slot << Self.inodeBits + inode) * spacing }

    func blob(of piece: FilePiece) -> Blob? { blobs.indices.contains(piece.device - 1) ? blobs[piece.device - 1] : nil }
}

extension TreeContent {
    init(_ image: StoredImage, _ tree: BootstrapTree, slot: UInt64) {
        self.init(
            image: image.digest, mountPath: image.mountPath, tree: tree,
            blobs: image.blobs.map { Blob(inode: $0.inode.inode, data: $0.reader) }, slot: slot,
            spacing: image.isSpread ? SpreadImage.spacing : 1)
    }
}
