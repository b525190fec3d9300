import ChunkCore

/// Writes the bootstrap of a tree: EROFS metadata without file data (Linux `fs/erofs/erofs_fs.h`). The same tree gives
/// the same bytes on every machine. Pure.
package struct BootstrapWriter {
    /// A device that holds file data.
    package struct Device: Sendable {
        /// In bytes.
        package let size: UInt64
        /// Text for people who look at the device table, at most 64 bytes.
        package let tag: String

        package init(size: UInt64, tag: String = "") {
            self.size = size
            self.tag = tag
        }
    }

    private static let blockSize = Limits.blockSize
    private static let hole = UInt32.max

    private let plan: BootstrapPlan
    /// Byte offsets of the metadata area and of the block area.
    private let metadata: Int
    private let blocks: Int
    private let bytes: UnsafeMutableRawBufferPointer

    /// The bootstrap of `tree`, whose data lies on `devices`.
    ///
    /// - Parameter uuid: the volume's UUID, 16 bytes. For overlayfs, mounts with the same UUID are one volume.
    /// - Parameter maxSize: a larger bootstrap is refused before any of it is written.
    package static func write(
        _ tree: FileTree, devices: [Device], uuid: [UInt8] = [UInt8](repeating: 0, count: 16),
        maxSize: Int = Limits.maxBootstrapSize
    ) throws(ErofsError) -> [UInt8] {
        precondition(uuid.count == 16)
        guard devices.count <= Limits.maxFilesPerModel else {
            throw ErofsError(.limitExceeded, "devices", "\(devices.count), limit \(Limits.maxFilesPerModel)")
        }
        let plan = try BootstrapPlan(tree, maxSize: maxSize)
        let table = Int(Superblock.offset + Superblock.size)
        func wholeBlocks(_ size: Int) -> Int { (size + blockSize - 1) / blockSize * blockSize }
        let metadata = wholeBlocks(table + devices.count * Int(DeviceSlot.size))
        let blocks = metadata + wholeBlocks(plan.metadataSize)
        var image = [UInt8](repeating: 0, count: blocks + plan.blocks * blockSize)
        image.withUnsafeMutableBytes { bytes in
            let writer = BootstrapWriter(plan: plan, metadata: metadata, blocks: blocks, bytes: bytes)
            writer.writeHead(devices, table: table, uuid)
            for (number, node) in tree.inodes.enumerated() where plan.locations[number].isPlaced {
                writer.write(node, number, tree)
            }
        }
        try seal(&image)
        return image
    }

    /// Throws what `write` would throw about the tree, without writing it.
    package static func check(_ tree: FileTree) throws(ErofsError) { _ = try BootstrapPlan(tree) }

    /// Sets the volume's UUID (16 bytes) in a complete bootstrap.
    package static func setUUID(_ uuid: [UInt8], _ image: inout [UInt8]) throws(ErofsError) {
        precondition(uuid.count == 16)
        guard image.count >= blockSize else {
            throw ErofsError(.notErofs, "superblock", "expected at least 4096 bytes, found \(image.count)")
        }
        let start = Int(Superblock.offset)
        image.replaceSubrange(start + 48..<start + 64, with: uuid)
        try seal(&image)
    }

    /// Writes the checksum of the first block.
    private static func seal(_ image: inout [UInt8]) throws(ErofsError) {
        let checksum: Result<UInt32, ErofsError> = image.withUnsafeBytes { raw in
            Result { () throws(ErofsError) in try Superblock.expectedChecksum(ImageBytes(raw)) }
        }
        let value = try checksum.get()
        for index in 0..<4 { image[Int(Superblock.offset) + 4 + index] = UInt8(value >> UInt32(8 * index) & 0xFF) }
    }

    // MARK: - Parts

    @inline(__always)
    private func put<T: FixedWidthInteger & BitwiseCopyable>(_ value: T, at offset: Int) {
        bytes.storeBytes(of: value.littleEndian, toByteOffset: offset, as: T.self)
    }

    @inline(__always)
    private func put(_ value: [UInt8], at offset: Int) {
        UnsafeMutableRawBufferPointer(rebasing: bytes[offset..<offset + value.count]).copyBytes(from: value)
    }

    private func writeHead(_ devices: [Device], table: Int, _ uuid: [UInt8]) {
        let start = Int(Superblock.offset)
        put(Superblock.magic, at: start)
        put(Superblock.Compatible.checksum | Superblock.Compatible.mtime, at: start + 8)
        put(UInt8(12), at: start + 12)
        put(UInt16(plan.locations[0].nid), at: start + 14)
        put(UInt64(plan.inodeCount), at: start + 16)
        put(UInt32(bytes.count / Self.blockSize), at: start + 36)
        put(UInt32(metadata / Self.blockSize), at: start + 40)
        put(uuid, at: start + 48)
        let features = Superblock.Incompatible.chunkedFile | (devices.isEmpty ? 0 : Superblock.Incompatible.deviceTable)
        put(features, at: start + 80)
        guard !devices.isEmpty else { return }
        put(UInt16(devices.count), at: start + 86)
        put(UInt16(table / Int(DeviceSlot.size)), at: start + 88)
        for (number, device) in devices.enumerated() {
            let slot = table + number * Int(DeviceSlot.size)
            put(Array(device.tag.utf8.prefix(64)), at: slot)
            put(UInt32(clamping: (device.size + UInt64(Self.blockSize) - 1) / UInt64(Self.blockSize)), at: slot + 64)
        }
    }

    private func write(_ node: FileTree.Node, _ number: Int, _ tree: FileTree) {
        let location = plan.locations[number]
        let at = metadata + location.offset
        let attributes = node.attributes
        put(UInt16(1) | location.layout.rawValue << 1, at: at)
        put(UInt16(location.xattrSize == 0 ? 0 : (location.xattrSize - XattrCoder.headerSize) / 4 + 1), at: at + 2)
        put(node.body.type.modeBits | attributes.permissions & 0o7777, at: at + 4)
        put(location.size, at: at + 8)
        // For 32-bit stat(2).
        put(UInt32(truncatingIfNeeded: location.nid), at: at + 20)
        put(attributes.uid, at: at + 24)
        put(attributes.gid, at: at + 28)
        put(attributes.seconds, at: at + 32)
        put(attributes.nanoseconds, at: at + 40)
        put(location.links, at: at + 44)
        if location.xattrSize > 0 { put(XattrCoder.encode(attributes.xattrs), at: at + 64) }
        switch node.body {
        case .directory(let directory):
            put(firstBlock(of: location), at: at + 16)
            write(directory, number, tree)
        case .symlink(let target):
            put(firstBlock(of: location), at: at + 16)
            put(
                target,
                at: location.blocks == 0
                    ? metadata + location.bodyOffset : blocks + location.firstBlock * Self.blockSize
            )
        case .file(_, let extents):
            guard location.chunks > 0 else { return }
            // 0x20: each entry names a device.
            put(location.chunkBits | 0x20, at: at + 16)
            writeChunks(of: location, extents)
        case .characterDevice(let device), .blockDevice(let device): put(device.encoded, at: at + 16)
        case .fifo, .socket: break
        }
    }

    /// The number of the first whole block of flat data.
    private func firstBlock(of location: BootstrapPlan.Location) -> UInt32 {
        location.blocks == 0 ? Self.hole : UInt32(blocks / Self.blockSize + location.firstBlock)
    }

    private func writeChunks(of location: BootstrapPlan.Location, _ extents: [FileTree.Extent]) {
        let table = metadata + (location.bodyOffset + 7) / 8 * 8
        for chunk in 0..<location.chunks { put(Self.hole, at: table + chunk * 8 + 4) }
        let step = UInt64(1) << UInt64(location.chunkBits)
        for extent in extents {
            // Every edge of an extent is an edge of a chunk, or the end of the file.
            for offset in stride(from: 0, to: UInt64(extent.count), by: Int(step)) {
                let entry = table + Int((UInt64(extent.fileBlock) + offset) / step) * 8
                put(extent.device, at: entry + 2)
                put(extent.block + UInt32(offset), at: entry + 4)
            }
        }
    }

    private func write(_ directory: FileTree.Directory, _ number: Int, _ tree: FileTree) {
        let location = plan.locations[number]
        var first = 0
        for (block, end) in directory.blockEnds.enumerated() {
            let isInline = block == location.blocks
            let start =
                isInline ? metadata + location.bodyOffset : blocks + (location.firstBlock + block) * Self.blockSize
            var name = FileTree.Directory.entrySize * (end - first)
            for (index, entry) in directory.entries[first..<end].enumerated() {
                let target =
                    switch entry.inode {
                    case FileTree.Directory.itself: number
                    case FileTree.Directory.parent: location.parent
                    default: entry.inode
                    }
                let at = start + index * FileTree.Directory.entrySize
                put(plan.locations[target].nid, at: at)
                put(UInt16(name), at: at + 8)
                put(tree.inodes[target].body.type.rawValue, at: at + 10)
                put(entry.name, at: start + name)
                name += entry.name.count
            }
            first = end
        }
    }
}

extension FileType {
    /// The type as the S_IFMT bits of a mode.
    var modeBits: UInt16 {
        switch self {
        case .regular: 0x8000
        case .directory: 0x4000
        case .characterDevice: 0x2000
        case .blockDevice: 0x6000
        case .fifo: 0x1000
        case .socket: 0xC000
        case .symlink: 0xA000
        }
    }
}
