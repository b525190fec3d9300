import ChunkCore

// Checks of the inodes' data and extended attributes.
extension BootstrapValidator {
    private static let blockSize = UInt64(Limits.blockSize)
    /// Chunk format bits: block count of a chunk as a power of two, and 8-byte entries with a device.
    private static let chunkBitsMask: UInt32 = 0x1F
    private static let chunkIndexesFlag: UInt32 = 0x20

    /// Checks the data of a regular file, which is flat in the bootstrap or in chunks.
    mutating func checkFileData(_ inode: Inode) throws(ErofsError) {
        if inode.layout == .chunkBased { try checkChunks(inode) } else { try checkFlatData(inode) }
    }

    /// Checks that flat data lies in the bootstrap, and its inline tail in the block that holds the end of the inode
    /// (`data.c`).
    func checkFlatData(_ inode: Inode) throws(ErofsError) {
        guard inode.layout != .chunkBased else {
            throw ErofsError(.unsupported, inode.place, "a \(inode.type) in chunks: metadata must be in the bootstrap")
        }
        guard inode.size > 0 else { return }
        let blocks = (inode.size - 1) / Self.blockSize + 1
        var whole = blocks
        if inode.layout == .flatInline {
            whole -= 1
            let tail = inode.size - whole * Self.blockSize
            guard inode.bodyOffset % Self.blockSize + tail <= Self.blockSize else {
                throw ErofsError(.badInode, inode.place, "inline tail of \(tail) bytes crosses a block boundary")
            }
            guard bytes.contains(inode.bodyOffset, tail) else {
                throw ErofsError(
                    .outsideImage, inode.place, "inline tail at \(inode.bodyOffset), the image has \(bytes.count) bytes"
                )
            }
        }
        let limit = bytes.count / Self.blockSize
        guard whole == 0 || whole <= limit && UInt64(inode.union) <= limit - whole else {
            throw ErofsError(
                .outsideImage, inode.place,
                "\(whole) blocks from block \(inode.union), the image has \(limit) blocks")
        }
    }

    /// Checks that every chunk of a chunk-based file is a hole or lies inside its device.
    private mutating func checkChunks(_ inode: Inode) throws(ErofsError) {
        let format = inode.union
        guard format & ~(Self.chunkBitsMask | Self.chunkIndexesFlag) == 0 else {
            throw ErofsError(.unsupported, inode.place, "chunk format 0x\(String(format, radix: 16))")
        }
        guard superblock.featureIncompat & Superblock.Incompatible.chunkedFile != 0 else {
            throw ErofsError(.badInode, inode.place, "chunk-based file without the superblock's feature")
        }
        guard inode.size > 0 else { return }
        let table = ChunkTable(of: inode)
        let (start, count) = (table.offset(of: 0), table.count)
        guard count <= bytes.count / table.entrySize, bytes.contains(start, count * table.entrySize) else {
            throw ErofsError(
                .outsideImage, inode.place, "table of \(count) chunks at \(start), the image has \(bytes.count) bytes")
        }
        try charge(count * table.entrySize, inode.place)
        summary.extents += Int(count)
        for number in 0..<count {
            guard let (device, block) = try table.chunk(number, in: bytes) else { continue }
            try checkExtent(inode, chunk: number, device: device, block: block, used: table.size(of: number))
        }
    }

    /// Checks that `used` bytes from `block` on exist, since past a device's end the kernel reads zeros without an
    /// error.
    private func checkExtent(
        _ inode: Inode, chunk: UInt64, device: UInt16, block: UInt32, used: UInt64
    ) throws(ErofsError) {
        guard Int(device) <= devices.count else {
            throw ErofsError(
                .outsideDevice, "\(inode.place), chunk \(chunk)", "device \(device), the image has \(devices.count)")
        }
        let limit = device == 0 ? bytes.count : devices[Int(device) - 1]
        let end = UInt64(block) * Self.blockSize + used
        guard end <= limit else {
            throw ErofsError(
                .outsideDevice, "\(inode.place), chunk \(chunk)",
                "ends at byte \(end) of device \(device), which has \(limit)")
        }
    }

    // MARK: extended attributes

    /// Checks header, shared ids and inline entries (`struct erofs_xattr_ibody_header`, `struct erofs_xattr_entry`).
    mutating func checkXattrs(_ inode: Inode) throws(ErofsError) {
        func refuse(_ what: String) -> ErofsError { ErofsError(.badXattr, inode.place, what) }
        try charge(inode.xattrSize, inode.place)
        guard bytes.contains(inode.xattrOffset, inode.xattrSize) else {
            throw ErofsError(
                .outsideImage, inode.place,
                "\(inode.xattrSize) bytes of xattrs at \(inode.xattrOffset), the image has \(bytes.count)")
        }
        let shared = UInt64(try bytes.integer(at: inode.xattrOffset + 4, as: UInt8.self, inode.place))
        let end = inode.bodyOffset
        var at = inode.xattrOffset + 12
        guard shared * 4 <= end - at else {
            throw refuse("\(shared) shared xattrs do not fit \(inode.xattrSize) bytes")
        }
        for number in 0..<shared {
            let id: UInt32 = try bytes.integer(at: at + number * 4, inode.place)
            let entry = UInt64(superblock.xattrBlock) * Self.blockSize + UInt64(id) * 4
            // Names of shared xattrs are read once for every inode that has them.
            let name: UInt8 = try bytes.integer(at: entry, inode.place)
            try charge(UInt64(name), inode.place)
            _ = try checkXattrEntry(inode, at: entry)
        }
        at += shared * 4
        while at < end {
            let size = try checkXattrEntry(inode, at: at)
            guard size <= end - at else { throw refuse("entry of \(size) bytes, \(end - at) are left") }
            at += size
        }
    }

    /// Checks one entry and returns its size, padded to 4 bytes.
    private func checkXattrEntry(_ inode: Inode, at offset: UInt64) throws(ErofsError) -> UInt64 {
        let nameSize: UInt8 = try bytes.integer(at: offset, inode.place)
        let index: UInt8 = try bytes.integer(at: offset + 1, inode.place)
        let valueSize: UInt16 = try bytes.integer(at: offset + 2, inode.place)
        // Bit 7 refers to a long prefix; the superblock has none.
        guard index & 0x80 == 0 else {
            throw ErofsError(.badXattr, inode.place, "long name prefix \(index & 0x7F), the superblock has none")
        }
        let name = try bytes.slice(at: offset + 4, count: UInt64(nameSize), inode.place)
        guard !name.contains(0) else { throw ErofsError(.badXattr, inode.place, "name contains a NUL") }
        let size = (4 + UInt64(nameSize) + UInt64(valueSize) + 3) / 4 * 4
        guard bytes.contains(offset, size) else {
            throw ErofsError(.outsideImage, inode.place, "xattr of \(size) bytes at \(offset)")
        }
        return size
    }
}
