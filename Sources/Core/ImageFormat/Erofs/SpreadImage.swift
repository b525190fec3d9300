import ChunkCore

/// Makes an EROFS image with the files of a bootstrap, whose inode numbers are 2,048 apart. Pure.
///
/// overlayfs puts the number of a layer into the top bits of its inode numbers, where doubles are 2,048 apart
/// (docs/internals/kernel.md, law 33). EROFS takes an inode's number from its position, in units of 32 bytes, so each
/// inode needs a window of 64 KiB. The windows are the chunks of a file, and each begins at the block that holds its
/// inode. They overlap on the disk, and cost only their entries in the chunk table.
///
/// The result has a new superblock and device table, then a copy of the bootstrap in which directories have the new
/// numbers. Its devices are those of the bootstrap, and then the bootstrap itself, from which it reads nothing.
package struct SpreadImage {
    /// Where the file of windows is.
    package enum Form: Sendable, CaseIterable {
        /// It is the image's own metadata inode (Linux 6.17).
        case metabox
        /// It is the only file of an outer image, and is itself the image to mount.
        case nested
    }

    /// The distance between two inode numbers.
    package static let spacing: UInt64 = 2048
    /// The name of the outer image's file.
    package static let fileName: String = "spread.erofs"
    /// Before Linux 6.13, a file handle of EROFS has 32 bits. overlayfs finds a copied file's number by its handle.
    package static let maxNestedWindows: Int = (1 << 32) / Int(spacing)

    private static let blockSize: Int = Limits.blockSize
    private static let windowSize: Int = Int(spacing * Inode.slotSize)
    private static let windowBlocks: Int = windowSize / blockSize
    private static let windowBits: UInt32 = UInt32(windowBlocks.trailingZeroBitCount)
    private static let metaboxFeature: UInt32 = 0x100
    private static let metaboxBit: UInt64 = 1 << 63
    /// Offset of the device table. The superblock's extension takes its usual place.
    private static let deviceTable: Int = 1280

    private let reader: TreeReader
    private let form: Form
    /// Blocks before the copy of the bootstrap.
    private let base: Int
    private var image: [UInt8]
    /// The block at which each window begins. The first has no inode, since readdir(3) skips number 0.
    private var windows: [UInt32] = [0]
    /// By the bootstrap's inode number: its window, or 0.
    private var windowOfInode: [UInt32]
    private var claims: Claims
    private var sharedAttributes: Set<UInt32> = []

    /// - Parameters:
    ///   - bootstrap: one that has passed `BootstrapValidator`.
    ///   - uuid: 16 bytes. overlayfs stores inode numbers with it, so it must differ from that of any other numbering.
    package static func write(
        _ bootstrap: UnsafeRawBufferPointer, form: Form, uuid: [UInt8]
    ) throws(ErofsError) -> [UInt8] {
        var spread = try SpreadImage(bootstrap, form: form)
        try spread.renumber()
        try spread.writeHead()
        let identical: Int = (spread.image.count + windowSize - 1) / windowSize
        if form == .metabox { spread.appendMetabox() } else { spread.moveInodes(behind: identical) }
        // The last window must not end outside the file.
        spread.pad(to: spread.image.count + windowSize)
        try BootstrapWriter.setUUID(uuid, &spread.image)
        return form == .metabox ? spread.image : try spread.outerImage(identical) + spread.image
    }

    private init(_ bootstrap: UnsafeRawBufferPointer, form: Form) throws(ErofsError) {
        reader = TreeReader(bytes: ImageBytes(bootstrap), superblock: try Superblock(image: bootstrap))
        self.form = form
        let head: Int = Self.deviceTable + (reader.superblock.deviceCount + 1) * Int(DeviceSlot.size)
        base = (head + Self.blockSize - 1) / Self.blockSize
        image = [UInt8](repeating: 0, count: base * Self.blockSize)
        image.reserveCapacity(image.count + bootstrap.count + bootstrap.count / 8 + 2 * Self.windowSize)
        image += bootstrap
        windowOfInode = [UInt32](repeating: 0, count: bootstrap.count / Int(Inode.slotSize))
        claims = Claims(size: bootstrap.count)
    }

    // MARK: Inodes

    private var root: UInt64 { UInt64(reader.superblock.rootNid) }

    private mutating func renumber() throws(ErofsError) {
        var pending: [Inode] = [try place(root)]
        while let directory: Inode = pending.popLast() {
            for number in 0..<reader.blockCount(of: directory) {
                let block: DirectoryBlock = try reader.block(number, of: directory)
                for index in 0..<block.count {
                    let nid: UInt64 = try block.entry(index).nid
                    if windowOfInode[Int(nid)] == 0, case let inode = try place(nid), inode.type == .directory {
                        pending.append(inode)
                    }
                    let entry = Int(directory.flatOffset(block: number)) + index * FileTree.Directory.entrySize
                    put(self.number(of: nid), at: base * Self.blockSize + entry)
                }
            }
        }
        guard form == .metabox || windows.count <= Self.maxNestedWindows else {
            throw ErofsError(
                .limitExceeded, "tree",
                "more than \(Self.maxNestedWindows) files, which need Linux 6.17 and another engine than loop")
        }
    }

    private func number(of nid: UInt64) -> UInt64 {
        // The superblock cannot name a root in the metabox.
        if form == .metabox, nid == root { return nid }
        let slot: UInt64 = nid % (UInt64(Self.blockSize) / Inode.slotSize)
        return (UInt64(windowOfInode[Int(nid)]) * Self.spacing + slot) | (form == .metabox ? Self.metaboxBit : 0)
    }

    /// Gives an inode as many windows as its attributes and chunk table need, and corrects its block addresses.
    private mutating func place(_ nid: UInt64) throws(ErofsError) -> Inode {
        let inode: Inode = try reader.inode(nid)
        let end: UInt64 = inode.layout == .chunkBased ? try moveChunks(of: inode) : try moveFlatData(of: inode)
        try claims.add(inode.offset..<end, inode.place)
        try claimSharedAttributes(of: inode)
        windowOfInode[Int(nid)] = UInt32(windows.count)
        let first = Int(inode.offset) / Self.blockSize
        for block in stride(from: first, through: Int(end - 1) / Self.blockSize, by: Self.windowBlocks) {
            windows.append(UInt32(base + block))
        }
        return inode
    }

    /// Returns the end of the inode's record.
    private mutating func moveFlatData(of inode: Inode) throws(ErofsError) -> UInt64 {
        guard inode.size > 0, [.regular, .directory, .symlink].contains(inode.type) else { return inode.bodyOffset }
        let blockSize = UInt64(Self.blockSize)
        let inBlocks: UInt64 = inode.layout == .flatInline ? (inode.size - 1) / blockSize * blockSize : inode.size
        if inBlocks > 0 {
            move(inode.union, at: inode.offset + 16)
            let start: UInt64 = inode.flatOffset(block: 0)
            if inode.type != .regular { try claims.add(start..<start + inBlocks, inode.place) }
        }
        return inode.bodyOffset + inode.size - inBlocks
    }

    /// Returns the end of the inode's record.
    private mutating func moveChunks(of inode: Inode) throws(ErofsError) -> UInt64 {
        guard inode.size > 0 else { return inode.bodyOffset }
        let table = ChunkTable(of: inode)
        for number in 0..<table.count {
            guard let chunk = try table.chunk(number, in: reader.bytes), chunk.device == 0 else { continue }
            move(chunk.block, at: table.offset(of: number + 1) - 4)
        }
        return table.offset(of: table.count)
    }

    private mutating func claimSharedAttributes(of inode: Inode) throws(ErofsError) {
        guard inode.xattrSize > 0 else { return }
        let bytes: ImageBytes = reader.bytes
        for number in 0..<UInt64(try bytes.integer(at: inode.xattrOffset + 4, as: UInt8.self, inode.place)) {
            let id: UInt32 = try bytes.integer(at: inode.xattrOffset + 12 + 4 * number, inode.place)
            guard sharedAttributes.insert(id).inserted else { continue }
            let entry = UInt64(reader.superblock.xattrBlock) * UInt64(Self.blockSize) + UInt64(id) * 4
            let name = UInt64(try bytes.integer(at: entry, as: UInt8.self, inode.place))
            try claims.add(entry..<entry + 4 + name, inode.place)
        }
    }

    // MARK: Superblock and windows

    private mutating func writeHead() throws(ErofsError) {
        let superblock: Superblock = reader.superblock
        let start = Int(Superblock.offset)
        let old = try reader.bytes.slice(at: Superblock.offset, count: Superblock.size, "superblock")
        image.replaceSubrange(start..<start + old.count, with: old)
        put(UInt8(form == .metabox ? 1 : 0), at: start + 13)
        put(superblock.metadataBlock &+ UInt32(base), at: start + 40)
        put(superblock.xattrBlock &+ UInt32(base), at: start + 44)
        let features: UInt32 = Superblock.Incompatible.chunkedFile | Superblock.Incompatible.deviceTable
        put(superblock.featureIncompat | features | (form == .metabox ? Self.metaboxFeature : 0), at: start + 80)
        put(UInt16(superblock.deviceCount + 1), at: start + 86)
        put(UInt16(Self.deviceTable / Int(DeviceSlot.size)), at: start + 88)
        for number in 0..<superblock.deviceCount {
            let offset = UInt64(number) * DeviceSlot.size
            let slot = try DeviceSlot(reader.bytes, at: superblock.deviceTableOffset + offset, "device")
            put(slot.blocks, at: Self.deviceTable + Int(offset) + 64)
        }
    }

    private mutating func appendMetabox() {
        let at: Int = image.count
        let metadata: Int = base * Self.blockSize + Int(reader.superblock.metadataOffset)
        put(UInt64(at - metadata) / Inode.slotSize, at: Int(Superblock.offset + Superblock.size))
        pad(to: at + 64 + 4 * windows.count)
        put(1 | Inode.Layout.chunkBased.rawValue << 1, at: at)
        put(FileType.regular.modeBits, at: at + 4)
        put(UInt64(windows.count * Self.windowSize), at: at + 8)
        put(Self.windowBits, at: at + 16)
        put(UInt32(1), at: at + 44)
        for (index, block) in windows.enumerated() { put(block, at: at + 64 + 4 * index) }
    }

    /// The inner image begins with windows that show it as it is stored, so that block addresses hold.
    private mutating func moveInodes(behind identical: Int) {
        put(UInt16(number(of: root)), at: Int(Superblock.offset) + 14)
        put(UInt32(identical * Self.windowBlocks), at: Int(Superblock.offset) + 40)
    }

    /// The metadata of the outer image, which the inner one follows.
    private func outerImage(_ identical: Int) throws(ErofsError) -> [UInt8] {
        let step = UInt32(Self.windowBlocks)
        let starts: [UInt32] = (0..<UInt32(identical)).map { $0 * step } + windows
        func write(innerAt first: Int) throws(ErofsError) -> [UInt8] {
            let extents: [FileTree.Extent] = starts.enumerated().map { index, block in
                FileTree.Extent(fileBlock: UInt32(index) * step, device: 0, block: UInt32(first) + block, count: step)
            }
            let attributes = FileTree.Attributes(permissions: 0o500)
            let entry = FileTree.Entry(name: Array(Self.fileName.utf8), inode: 1)
            let nodes: [FileTree.Node] = [
                FileTree.Node(attributes, .directory(FileTree.Directory([entry]))),
                FileTree.Node(attributes, .file(size: UInt64(starts.count * Self.windowSize), extents)),
            ]
            return try BootstrapWriter.write(FileTree(inodes: nodes), devices: [])
        }
        return try write(innerAt: try write(innerAt: 0).count / Self.blockSize)
    }

    // MARK: Bytes

    private mutating func put<T: FixedWidthInteger & BitwiseCopyable>(_ value: T, at offset: Int) {
        image.withUnsafeMutableBytes { $0.storeBytes(of: value.littleEndian, toByteOffset: offset, as: T.self) }
    }

    /// Corrects the block address at an offset of the bootstrap.
    private mutating func move(_ block: UInt32, at offset: UInt64) {
        put(block + UInt32(base), at: base * Self.blockSize + Int(offset))
    }

    /// Appends zeros up to the end of the block that `size` reaches.
    private mutating func pad(to size: Int) {
        image += repeatElement(0, count: (size + Self.blockSize - 1) / Self.blockSize * Self.blockSize - image.count)
    }
}

/// The bytes of a bootstrap that the kernel interprets, in units of four. If a hostile bootstrap used some for two
/// purposes, changing them for one would give the kernel metadata that was never validated.
private struct Claims {
    private var bits: [UInt64]

    init(size: Int) { bits = [UInt64](repeating: 0, count: size / 256 + 1) }

    mutating func add(_ range: Range<UInt64>, _ place: @autoclosure () -> String) throws(ErofsError) {
        for unit in Int(range.lowerBound / 4)..<Int((range.upperBound + 3) / 4) {
            let bit: UInt64 = 1 << UInt64(unit % 64)
            guard bits[unit / 64] & bit == 0 else {
                throw ErofsError(.badInode, place(), "byte \(unit * 4) belongs to other metadata too")
            }
            bits[unit / 64] |= bit
        }
    }
}
