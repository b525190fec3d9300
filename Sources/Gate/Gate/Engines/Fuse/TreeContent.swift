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

    /// The inode numbers that programs see.
    enum Numbering: Sendable {
        /// Those of the bootstrap.
        case plain
        case spread(InodeNumbers)
        /// Those of a mount that release 0.6.0 has made for containers.
        case multiplied

        var span: InodeNumbers.Span? {
            if case .spread(let numbers) = self { numbers.span } else { nil }
        }
    }

    static let rootNode: UInt64 = 1
    /// The bits of an inode number below the slot.
    private static let inodeBits: UInt64 = 36
    /// The part of the slot in an inode number. It leaves eight bits to overlayfs.
    private static let slotMask: UInt64 = 1 << 20 - 1
    private static let maxSlot: UInt64 = 1 << 24 - 1

    let image: Digest
    let mountPath: String
    let tree: BootstrapTree
    let paths = InodePaths()
    /// In the order of the device table.
    var blobs: [Blob] = []
    /// Tells it from the other layers in `LayerTrees`. 0 if it has the file system to itself.
    var slot: UInt64 = 0
    var numbering = Numbering.plain
    /// Whether a lookup of its directory in `LayerTrees` fails.
    var isHidden = false

    static func slot(ofSnapshot id: UInt64) -> UInt64 { id % maxSlot + 1 }
    static func slot(ofNode node: UInt64) -> UInt64 { node >> 32 }

    /// The kernel's number of an inode. It gives the file system's root 1, and 0 means none.
    func node(_ inode: UInt64) -> UInt64 { slot == 0 && inode == tree.root ? Self.rootNode : slot << 32 + inode + 2 }

    /// The inode of a node. A number that the kernel never got is an error for the tree.
    func inode(_ node: UInt64) -> UInt64 { node == Self.rootNode ? tree.root : (node &- 2) & 0xFFFF_FFFF }

    /// The number that programs see.
    func number(_ inode: UInt64) -> UInt64 {
        switch numbering {
        case .plain: inode
        case .spread(let numbers): (slot & Self.slotMask) << Self.inodeBits + SpreadImage.firstNumber + numbers[inode]
        case .multiplied: slot << Self.inodeBits + inode * 2048
        }
    }

    func blob(of piece: FilePiece) -> Blob? { blobs.indices.contains(piece.device - 1) ? blobs[piece.device - 1] : nil }
}

extension TreeContent {
    init(_ image: StoredImage, _ tree: BootstrapTree, slot: UInt64) {
        self.init(
            image: image.digest, mountPath: image.mountPath, tree: tree,
            blobs: image.blobs.map { Blob(inode: $0.inode.inode, data: $0.reader) }, slot: slot,
            numbering: image.numbers.map(Numbering.spread) ?? (image.isSpread ? .multiplied : .plain))
    }
}
