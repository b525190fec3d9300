import ChunkCore

/// The places of all inodes and directories in a bootstrap, before anything is written.
///
/// The metadata area has the inodes, each followed by its extended attributes and then by its chunk table or its inline
/// data. The block area has the directory blocks and link targets that do not fit there. The root is the first inode,
/// since the superblock has only 16 bits for its number.
struct BootstrapPlan {
    /// Entries of a chunk table that any file may have. A file whose holes are not aligned needs small chunks.
    static let maxChunks: UInt64 = 65_536
    /// Limit of entries of all longer tables together: 256 MiB of metadata, for 128 GiB of files in chunks of 4 KiB.
    static let maxChunksOfLongTables: Int = 1 << 25
    /// Offset of the root. An inode's number is its offset in slots; readdir(3) skips number 0 as a deleted entry, and
    /// 1 is reserved on many file systems.
    private static let rootOffset: Int = 2 * Int(Inode.slotSize)

    /// The place of one inode.
    struct Location {
        /// Offset in the metadata area, in bytes.
        var offset = 0
        var layout = Inode.Layout.flatPlain
        var size: UInt64 = 0
        /// Bytes of extended attributes.
        var xattrSize = 0
        /// The first block in the block area, and the number of blocks.
        var firstBlock = 0
        var blocks = 0
        /// Blocks of a chunk, as a power of two.
        var chunkBits: UInt32 = 0
        var chunks = 0
        var links: UInt32 = 0
        /// The number of the directory that has it; for the root, its own.
        var parent = 0
        /// Directories on the way from the root, itself included.
        var depth = 1
        var isPlaced = false

        /// Offset of what follows the extended attributes.
        var bodyOffset: Int { offset + 64 + xattrSize }
        var nid: UInt64 { UInt64(offset) / Inode.slotSize }
    }

    private(set) var locations: [Location]
    /// Bytes of the metadata area that are used.
    private(set) var metadataSize = Self.rootOffset
    private var chunksOfLongTables: Int = 0
    /// Blocks of the block area.
    private(set) var blocks = 0
    private(set) var inodeCount = 0
    private let maxSize: Int

    init(_ tree: FileTree, maxSize: Int = Limits.maxBootstrapSize) throws(ErofsError) {
        self.maxSize = maxSize
        locations = [Location](repeating: Location(), count: tree.inodes.count)
        guard case .directory = tree.inodes.first?.body else {
            throw ErofsError(.badDirectory, "root", "the first inode is not a directory")
        }
        try place(0, tree.inodes[0])
        // A directory's own name and `.` are two links; each subdirectory adds one with its `..`.
        locations[0].links = 2
        var pending = [0]
        while let number = pending.popLast() {
            guard case .directory(let directory) = tree.inodes[number].body else { continue }
            for entry in directory.entries where entry.inode >= 0 {
                guard case .directory = tree.inodes[entry.inode].body else {
                    locations[entry.inode].links += 1
                    if !locations[entry.inode].isPlaced { try place(entry, in: number, tree) }
                    continue
                }
                guard !locations[entry.inode].isPlaced else {
                    throw ErofsError(.badDirectory, "inode \(entry.inode)", "the directory has a second name")
                }
                locations[entry.inode].parent = number
                locations[entry.inode].depth = locations[number].depth + 1
                guard locations[entry.inode].depth <= BootstrapValidator.maxDepth else {
                    throw ErofsError(
                        .limitExceeded, "tree", "more than \(BootstrapValidator.maxDepth) directories deep")
                }
                try place(entry, in: number, tree)
                locations[entry.inode].links = 2
                locations[number].links += 1
                pending.append(entry.inode)
            }
        }
    }

    /// Places the inode of a name. An error gets the path.
    private mutating func place(
        _ entry: FileTree.Entry, in directory: Int, _ tree: FileTree
    ) throws(ErofsError) {
        do throws(ErofsError) { try place(entry.inode, tree.inodes[entry.inode]) } catch {
            var (path, at) = (entry.name, directory)
            while at != 0, case .directory(let parent) = tree.inodes[locations[at].parent].body {
                path = (parent.entries.first { $0.inode == at }?.name ?? []) + [UInt8(ascii: "/")] + path
                at = locations[at].parent
            }
            throw ErofsError(error.code, "/\(String(decoding: path, as: UTF8.self)), \(error.place)", error.message)
        }
    }

    private mutating func place(_ number: Int, _ node: FileTree.Node) throws(ErofsError) {
        var location = locations[number]
        location.isPlaced = true
        location.xattrSize = try XattrCoder.size(node.attributes.xattrs)
        var end = metadataSize
        switch node.body {
        case .directory(let directory):
            location.size = UInt64(directory.size)
            end = put(&location, whole: directory.blockEnds.count - 1, tail: directory.lastBlockSize)
        case .symlink(let target):
            guard (1...Int(BootstrapValidator.maxSymlinkSize)).contains(target.count) else {
                throw ErofsError(.badSymlink, "tree", "target of \(target.count) bytes")
            }
            location.size = UInt64(target.count)
            end = put(&location, whole: 0, tail: target.count)
        case .file(let size, let extents):
            location.size = size
            location.offset = metadataSize
            try chooseChunks(&location, size, extents)
            end = location.chunks == 0 ? location.bodyOffset : (location.bodyOffset + 7) / 8 * 8 + 8 * location.chunks
        case .characterDevice, .blockDevice, .fifo, .socket:
            location.offset = metadataSize
            end = location.bodyOffset
        }
        locations[number] = location
        inodeCount += 1
        let slot = Int(Inode.slotSize)
        metadataSize = (end + slot - 1) / slot * slot
        // Superblock and device table take up to 65 blocks, and the metadata area ends with a whole one.
        guard metadataSize + (blocks + 66) * Limits.blockSize <= maxSize else {
            throw ErofsError(.limitExceeded, "tree", "more than \(maxSize) bytes of metadata")
        }
    }

    /// Places flat data: its last part behind the inode, if one block has room for both, and the rest in the block
    /// area. Returns the offset behind it.
    private mutating func put(_ location: inout Location, whole: Int, tail: Int) -> Int {
        let block = Limits.blockSize
        let head = 64 + location.xattrSize
        location.offset = metadataSize
        location.layout = .flatInline
        if location.bodyOffset % block + tail > block { location.offset = (metadataSize + block - 1) / block * block }
        var blocks = whole
        var end = location.bodyOffset + tail
        if head % block + tail > block {
            location.offset = metadataSize
            location.layout = .flatPlain
            blocks += 1
            end = location.bodyOffset
        }
        location.firstBlock = self.blocks
        location.blocks = blocks
        self.blocks += blocks
        return end
    }

    /// Chooses the largest chunks of which each is a hole, or lies in one piece on a device.
    private mutating func chooseChunks(_ location: inout Location, _ size: UInt64, _ extents: [FileTree.Extent])
        throws(ErofsError)
    {
        guard size > 0 else { return }
        location.layout = .chunkBased
        let block = UInt64(Limits.blockSize)
        let blocks = (size - 1) / block + 1
        var edges: UInt64 = 0
        for extent in extents {
            let end = UInt64(extent.fileBlock) + UInt64(extent.count)
            guard end <= blocks else {
                throw ErofsError(.badInode, "file of \(size) bytes", "data up to block \(end)")
            }
            edges |= UInt64(extent.fileBlock)
            if end < blocks { edges |= end }
        }
        let whole = blocks == 1 ? 0 : 64 - (blocks - 1).leadingZeroBitCount
        location.chunkBits = UInt32(min(edges == 0 ? whole : edges.trailingZeroBitCount, 31))
        location.chunks = Int(clamping: (blocks - 1) >> UInt64(location.chunkBits) + 1)
        if location.chunks > Int(Self.maxChunks) { chunksOfLongTables += location.chunks }
        guard chunksOfLongTables <= Self.maxChunksOfLongTables else {
            throw ErofsError(
                .limitExceeded, "sparse file of \(size) bytes",
                "the image's large sparse files need \(chunksOfLongTables) chunk table entries, limit "
                    + "\(Self.maxChunksOfLongTables) (128 GiB of apparent size)")
        }
    }
}

/// Extended attributes behind an inode (`struct erofs_xattr_ibody_header`, `struct erofs_xattr_entry`).
enum XattrCoder {
    /// The prefixes that EROFS stores as a number. A prefix without a dot at its end is a whole name.
    private static let prefixes: [(text: [UInt8], index: UInt8)] = [
        (Array("user.".utf8), 1), (Array("system.posix_acl_access".utf8), 2),
        (Array("system.posix_acl_default".utf8), 3), (Array("trusted.".utf8), 4), (Array("security.".utf8), 6),
    ]
    static let headerSize = 12
    /// The inode has 16 bits for the size of all attributes, in units of 4 bytes.
    static let maxSize = headerSize + 4 * (Int(UInt16.max) - 1)

    /// The prefix with this number; nil for one that Linux does not know.
    static func prefix(_ index: UInt8) -> [UInt8]? { prefixes.first { $0.index == index }?.text }

    /// The number of the name's prefix, and the rest of the name; nil for a name that EROFS cannot store.
    static func split(_ name: [UInt8]) -> (index: UInt8, rest: ArraySlice<UInt8>)? {
        for (text, index) in prefixes where name.starts(with: text) {
            let rest = name.dropFirst(text.count)
            let isWhole = text.last != UInt8(ascii: ".")
            guard isWhole == rest.isEmpty, rest.count <= 255, !rest.contains(0) else { return nil }
            return (index, rest)
        }
        return nil
    }

    /// Size of all attributes in bytes; 0 for none.
    static func size(_ xattrs: [FileTree.Xattr]) throws(ErofsError) -> Int {
        guard !xattrs.isEmpty else { return 0 }
        var size = headerSize
        for xattr in xattrs {
            guard let (_, rest) = split(xattr.name), xattr.value.count <= Int(UInt16.max) else {
                throw ErofsError(
                    .badXattr, "attribute \(String(decoding: xattr.name.prefix(64), as: UTF8.self))",
                    "EROFS cannot store the name, or \(xattr.value.count) bytes")
            }
            size += (4 + rest.count + xattr.value.count + 3) / 4 * 4
        }
        guard size <= maxSize else {
            throw ErofsError(.limitExceeded, "extended attributes", "\(size) bytes, limit \(maxSize)")
        }
        return size
    }

    /// The attributes in the order of their encoded names, so that the same attributes give the same bytes.
    static func encode(_ xattrs: [FileTree.Xattr]) -> [UInt8] {
        guard !xattrs.isEmpty else { return [] }
        var entries: [[UInt8]] = []
        for xattr in xattrs {
            guard let (index, rest) = split(xattr.name) else { continue }
            let size = UInt16(xattr.value.count)
            var entry = [UInt8(rest.count), index, UInt8(size & 0xFF), UInt8(size >> 8)] + rest + xattr.value
            while entry.count % 4 != 0 { entry.append(0) }
            entries.append(entry)
        }
        entries.sort { $0[1] != $1[1] ? $0[1] < $1[1] : $0.lexicographicallyPrecedes($1) }
        return [UInt8](repeating: 0, count: headerSize) + entries.joined()
    }
}
