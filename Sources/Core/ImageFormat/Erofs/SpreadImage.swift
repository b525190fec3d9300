import ChunkCore

/// Makes an EROFS image with the files of a bootstrap and the inode numbers of `InodeNumbers`. Pure.
///
/// EROFS takes an inode's number from its position, in units of 32 bytes, so each inode needs a window of 64 KiB. The
/// windows are the chunks of a file, and each begins up to 15 blocks before the one that holds its inode. They overlap on
/// the disk, and cost only their entries in the chunk table. The entries for the layers below are a hole in the result.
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

    /// Bytes of the file to mount.
    package typealias Part = (offset: Int, bytes: [UInt8])

    /// The file to mount, which has holes between its parts.
    package struct Contents: Sendable {
        package var parts: [Part] = []
        package var size: Int = 0
        package let numbers: InodeNumbers
    }

    /// The name of the outer image's file.
    package static let fileName: String = "spread.erofs"
    /// What is added to the numbers, so that they are above those of most disks. The kernel adds it for a metabox.
    package static let firstNumber: UInt64 = 1 << 31

    private static let blockSize: Int = Limits.blockSize
    private static let windowBlocks: Int = InodeNumbers.windowBlocks
    private static let windowSize: Int = windowBlocks * blockSize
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
    /// What is added to `numbers`.
    private let origin: UInt64
    private var numbers: InodeNumbers
    /// The number of the first of `windows`.
    private let firstWindow: Int
    /// The block at which each window begins; 0 for one without an inode.
    private var windows: [UInt32] = []
    /// The same for windows 1 and following, which show the root of a nested image. readdir(3) skips number 0.
    private var rootWindows: [UInt32] = []
    private var claims: Claims
    private var sharedAttributes: Set<UInt32> = []

    /// - Parameters:
    ///   - bootstrap: one that has passed `BootstrapValidator`.
    ///   - form: nil if only the numbers are needed.
    ///   - mustFit: refuses a layer whose numbers cannot follow `start`. Otherwise it gets packed ones.
    ///   - uuid: 16 bytes. overlayfs stores inode numbers with it, so it must differ from that of any other numbering.
    package static func write(
        _ bootstrap: UnsafeRawBufferPointer, form: Form?, after start: InodeNumbers.Position = .lowest,
        mustFit: Bool = false, uuid: [UInt8]
    ) throws(ErofsError) -> Contents {
        guard let form else { return Contents(numbers: try numbers(of: bootstrap, after: start)) }
        var spread = try SpreadImage(bootstrap, form, after: start, origin: form == .metabox ? metaboxBit : firstNumber)
        // Without the origin, the numbers keep their low 31 bits.
        if !spread.fits { spread = try SpreadImage(bootstrap, form, after: start, origin: 0) }
        if !spread.fits, !mustFit { spread = try SpreadImage(bootstrap, form, after: start, origin: 0, isPacked: true) }
        guard spread.fits else {
            throw ErofsError(
                .limitExceeded, "tree",
                "too many files for inode numbers of 32 bits: they need Linux 6.17 and another engine than loop")
        }
        try spread.writeHead()
        spread.pad(to: spread.image.count)
        return form == .metabox ? try spread.withMetabox(uuid) : try spread.inOuterImage(uuid)
    }

    /// The numbers that `write` gives the inodes of a bootstrap.
    package static func numbers(
        of bootstrap: UnsafeRawBufferPointer, after start: InodeNumbers.Position
    ) throws(ErofsError) -> InodeNumbers {
        try SpreadImage(bootstrap, .metabox, after: start, origin: 0).numbers
    }

    private init(
        _ bootstrap: UnsafeRawBufferPointer, _ form: Form, after start: InodeNumbers.Position, origin: UInt64,
        isPacked: Bool = false
    ) throws(ErofsError) {
        reader = TreeReader(bytes: ImageBytes(bootstrap), superblock: try Superblock(image: bootstrap))
        self.form = form
        self.origin = origin
        let head: Int = Self.deviceTable + (reader.superblock.deviceCount + 1) * Int(DeviceSlot.size)
        // No window may begin before the file.
        base = max((head + Self.blockSize - 1) / Self.blockSize, Self.windowBlocks - 1)
        image = [UInt8](repeating: 0, count: base * Self.blockSize)
        image.reserveCapacity(image.count + bootstrap.count + Self.blockSize)
        image += bootstrap
        numbers = InodeNumbers(bootstrapSize: bootstrap.count, after: start, isPacked: isPacked)
        firstWindow = numbers.next / Self.windowBlocks
        claims = Claims(size: bootstrap.count)
        try renumber()
    }

    // MARK: Inodes

    private var root: UInt64 { UInt64(reader.superblock.rootNid) }

    /// Before Linux 6.13, a file handle of EROFS has 32 bits. overlayfs finds a copied file's number by its handle.
    private var fits: Bool {
        form == .metabox || origin + UInt64(numbers.next * InodeNumbers.slotsPerBlock) <= 1 << 32
    }

    private mutating func renumber() throws(ErofsError) {
        var pending: [Inode] = [try place(root)]
        while let directory: Inode = pending.popLast() {
            for number in 0..<reader.blockCount(of: directory) {
                let block: DirectoryBlock = try reader.block(number, of: directory)
                for index in 0..<block.count {
                    let nid: UInt64 = try block.entry(index).nid
                    if !numbers.contains(nid), case let inode = try place(nid), inode.type == .directory {
                        pending.append(inode)
                    }
                    let entry = Int(directory.flatOffset(block: number)) + index * FileTree.Directory.entrySize
                    put(self.number(of: nid), at: base * Self.blockSize + entry)
                }
            }
        }
    }

    private func number(of nid: UInt64) -> UInt64 {
        guard nid == root else { return origin + numbers[nid] }
        // The superblock cannot name a root in the metabox.
        let slots = UInt64(InodeNumbers.slotsPerBlock)
        return form == .metabox ? nid : UInt64(Self.windowBlocks) * slots + nid % slots
    }

    /// Gives an inode as many windows as its attributes and chunk table need, and corrects its block addresses.
    private mutating func place(_ nid: UInt64) throws(ErofsError) -> Inode {
        let inode: Inode = try reader.inode(nid)
        let end: UInt64 = inode.layout == .chunkBased ? try moveChunks(of: inode) : try moveFlatData(of: inode)
        try claims.add(inode.offset..<end, inode.place)
        try claimSharedAttributes(of: inode)
        let (first, last) = (base + Int(inode.offset) / Self.blockSize, base + Int(end - 1) / Self.blockSize)
        let (window, position) = numbers.add(inode, blocks: last - first + 1)
            .quotientAndRemainder(dividingBy: Self.windowBlocks)
        while firstWindow + windows.count < window { windows.append(0) }
        for block in stride(from: first - position, through: last, by: Self.windowBlocks) {
            windows.append(UInt32(block))
        }
        if nid == root { rootWindows = stride(from: first, through: last, by: Self.windowBlocks).map { UInt32($0) } }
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

    private mutating func withMetabox(_ uuid: [UInt8]) throws(ErofsError) -> Contents {
        let at = image.count
        let metadata = base * Self.blockSize + Int(reader.superblock.metadataOffset)
        put(UInt64(at - metadata) / Inode.slotSize, at: Int(Superblock.offset + Superblock.size))
        try BootstrapWriter.setUUID(uuid, &image)
        let inode = Self.inode(windows: firstWindow + windows.count)
        let table = at + inode.count + 4 * firstWindow
        return contents(
            [(0, image), (at, inode), (table, Self.table(of: windows, after: 0))], end: table + 4 * windows.count)
    }

    /// The inner image follows the outer one's metadata. It begins with windows that show it as it is stored, so that
    /// block addresses hold.
    private mutating func inOuterImage(_ uuid: [UInt8]) throws(ErofsError) -> Contents {
        let identical = (image.count + Self.windowSize - 1) / Self.windowSize
        put(UInt16(number(of: root)), at: Int(Superblock.offset) + 14)
        put(UInt32(identical * Self.windowBlocks), at: Int(Superblock.offset) + 40)
        try BootstrapWriter.setUUID(uuid, &image)
        let skipped = identical + Int(origin) / (Self.windowBlocks * InodeNumbers.slotsPerBlock) + firstWindow
        let outer = try Self.outerImageWithoutFile() + Self.inode(windows: skipped + windows.count)
        let table = outer.count + 4 * skipped
        let inner = (table + 4 * windows.count + Self.blockSize - 1) / Self.blockSize
        let leading = (0..<identical).map { UInt32($0 * Self.windowBlocks) } + [0] + rootWindows
        let parts: [Part] = [
            (0, outer + Self.table(of: leading, after: inner)), (table, Self.table(of: windows, after: inner)),
            (inner * Self.blockSize, image),
        ]
        return contents(parts, end: inner * Self.blockSize + image.count)
    }

    /// The last window must not end outside the file.
    private func contents(_ parts: [Part], end: Int) -> Contents {
        let size = (end + Self.blockSize - 1) / Self.blockSize * Self.blockSize + Self.windowSize
        return Contents(parts: parts, size: size, numbers: numbers)
    }

    /// An image with one file, up to that file's inode.
    private static func outerImageWithoutFile() throws(ErofsError) -> [UInt8] {
        let attributes = FileTree.Attributes(permissions: 0o500)
        let entry = FileTree.Entry(name: Array(fileName.utf8), inode: 1)
        let tree = FileTree(inodes: [
            FileTree.Node(attributes, .directory(FileTree.Directory([entry]))),
            FileTree.Node(attributes, .file(size: 0, [])),
        ])
        let end = blockSize + (try BootstrapPlan(tree).locations[1].offset)
        return Array(try BootstrapWriter.write(tree, devices: []).prefix(end))
    }

    /// The extended inode of the file of windows. Its chunk table follows it.
    private static func inode(windows count: Int) -> [UInt8] {
        var out = ByteWriter()
        out.integer(UInt32(1 | Inode.Layout.chunkBased.rawValue << 1))
        out.integer(UInt32(FileType.regular.modeBits | 0o400))
        out.integer(UInt64(count * windowSize))
        out.integer(windowBits)
        out.raw(repeatElement(0, count: 24))
        // The link count.
        out.integer(UInt32(1))
        out.raw(repeatElement(0, count: 16))
        return out.bytes
    }

    private static func table(of blocks: [UInt32], after first: Int) -> [UInt8] {
        blocks.map { ($0 + UInt32(first)).littleEndian }.withUnsafeBytes { Array($0) }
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
