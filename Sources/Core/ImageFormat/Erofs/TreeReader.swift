import ChunkCore

/// A part of a file's data that lies in one piece.
package struct FilePiece: Equatable, Sendable {
    /// Offset in the file, in bytes.
    package var offset: UInt64
    package var count: UInt64
    /// Number of the device, from 1; 0 is the bootstrap itself.
    package var device: Int
    /// Offset on the device, in bytes.
    package var deviceOffset: UInt64

    /// The part of it that lies in a range of the file.
    func part(in range: Range<UInt64>) -> FilePiece? {
        let (start, end) = (max(offset, range.lowerBound), min(offset + count, range.upperBound))
        guard start < end else { return nil }
        return FilePiece(offset: start, count: end - start, device: device, deviceOffset: deviceOffset + start - offset)
    }
}

/// Reads inodes, directories and the places of data. The bootstrap must have passed `BootstrapValidator`.
struct TreeReader {
    private static let blockSize = UInt64(Limits.blockSize)

    let bytes: ImageBytes
    let superblock: Superblock

    func inode(_ nid: UInt64) throws(ErofsError) -> Inode {
        try Inode(bytes, nid: nid, at: superblock.metadataOffset + nid * Inode.slotSize)
    }

    /// Names, inode numbers and types of a directory, without `.` and `..`.
    func entries(of inode: Inode) throws(ErofsError) -> [(name: [UInt8], nid: UInt64, type: UInt8)] {
        var out: [(name: [UInt8], nid: UInt64, type: UInt8)] = []
        for number in 0..<blockCount(of: inode) {
            let block = try block(number, of: inode)
            for index in 0..<block.count {
                let entry = try block.entry(index)
                if !Self.isDots(entry.name) { out.append((Array(entry.name), entry.nid, entry.type)) }
            }
        }
        return out
    }

    static func isDots(_ name: UnsafeRawBufferPointer) -> Bool {
        name.count <= 2 && name.allSatisfy { $0 == UInt8(ascii: ".") }
    }

    func blockCount(of directory: Inode) -> UInt64 { (directory.size + Self.blockSize - 1) / Self.blockSize }

    func block(_ number: UInt64, of directory: Inode) throws(ErofsError) -> DirectoryBlock {
        let size = min(Self.blockSize, directory.size - number * Self.blockSize)
        return try DirectoryBlock(
            try bytes.slice(at: directory.flatOffset(block: number), count: size, directory.place), directory.place)
    }

    /// The inode with a name in a directory; nil if there is none. Names are in byte order, in all blocks together.
    func find(_ name: UnsafeRawBufferPointer, in directory: Inode) throws(ErofsError) -> UInt64? {
        var blocks = 0..<blockCount(of: directory)
        while blocks.count > 1 {
            let middle = blocks.lowerBound + UInt64(blocks.count / 2)
            if name.lexicographicallyPrecedes(try block(middle, of: directory).entry(0).name) {
                blocks = blocks.lowerBound..<middle
            } else {
                blocks = middle..<blocks.upperBound
            }
        }
        guard let number = blocks.first else { return nil }
        let block = try block(number, of: directory)
        var entries = 0..<block.count
        while let middle = entries.isEmpty ? nil : (entries.lowerBound + entries.upperBound) / 2 {
            let entry = try block.entry(middle)
            if entry.name.elementsEqual(name) { return entry.nid }
            entries =
                name.lexicographicallyPrecedes(entry.name)
                ? entries.lowerBound..<middle : middle + 1..<entries.upperBound
        }
        return nil
    }

    /// Passes on the places of a regular file's data, in order. Holes have none. In a file of chunks, those outside
    /// `range` are left out.
    func pieces(
        of inode: Inode, in range: Range<UInt64> = 0..<UInt64.max, _ take: (FilePiece) -> Void
    ) throws(ErofsError) {
        guard inode.type == .regular, inode.size > 0 else { return }
        guard inode.layout == .chunkBased else {
            let tail = inode.layout == .flatInline ? (inode.size - 1) / Self.blockSize * Self.blockSize : inode.size
            let start = UInt64(inode.union) * Self.blockSize
            if tail > 0 { take(FilePiece(offset: 0, count: tail, device: 0, deviceOffset: start)) }
            guard tail < inode.size else { return }
            return take(
                FilePiece(offset: tail, count: inode.size - tail, device: 0, deviceOffset: inode.bodyOffset))
        }
        let table = ChunkTable(of: inode)
        guard range.lowerBound < min(range.upperBound, inode.size) else { return }
        for number in range.lowerBound >> table.bits...(min(range.upperBound, inode.size) - 1) >> table.bits {
            guard let chunk = try table.chunk(number, in: bytes) else { continue }
            take(
                FilePiece(
                    offset: number << table.bits, count: table.size(of: number), device: Int(chunk.device),
                    deviceOffset: UInt64(chunk.block) * Self.blockSize))
        }
    }

    /// The target of a symbolic link.
    func target(of inode: Inode) throws(ErofsError) -> [UInt8] {
        Array(try bytes.slice(at: inode.flatOffset(block: 0), count: inode.size, inode.place))
    }

    /// Extended attributes. Those with a prefix that Linux does not know are left out, as the kernel does.
    func attributes(of inode: Inode) throws(ErofsError) -> [FileTree.Xattr] {
        guard inode.xattrSize > 0 else { return [] }
        var found: [FileTree.Xattr] = []
        var total = 0
        func add(at offset: UInt64) throws(ErofsError) -> UInt64 {
            let nameSize = UInt64(try bytes.integer(at: offset, as: UInt8.self, inode.place))
            let index: UInt8 = try bytes.integer(at: offset + 1, inode.place)
            let valueSize = UInt64(try bytes.integer(at: offset + 2, as: UInt16.self, inode.place))
            // Shared attributes could be a small table that names one large value again and again.
            total += Int(nameSize + valueSize)
            guard total <= XattrCoder.maxSize else {
                throw ErofsError(.limitExceeded, inode.place, "more than \(XattrCoder.maxSize) bytes of attributes")
            }
            let rest = Array(try bytes.slice(at: offset + 4, count: nameSize, inode.place))
            let value = Array(try bytes.slice(at: offset + 4 + nameSize, count: valueSize, inode.place))
            if let prefix = XattrCoder.prefix(index) { found.append(.init(name: prefix + rest, value: value)) }
            return (4 + nameSize + valueSize + 3) / 4 * 4
        }
        let shared = UInt64(try bytes.integer(at: inode.xattrOffset + 4, as: UInt8.self, inode.place))
        var at = inode.xattrOffset + UInt64(XattrCoder.headerSize)
        for _ in 0..<shared {
            let id: UInt32 = try bytes.integer(at: at, inode.place)
            _ = try add(at: UInt64(superblock.xattrBlock) * Self.blockSize + UInt64(id) * 4)
            at += 4
        }
        while at < inode.bodyOffset { at += try add(at: at) }
        return found
    }
}

/// A block of a directory: a table of entries, then their names. The block must have passed `BootstrapValidator`.
struct DirectoryBlock {
    private static let entrySize: UInt64 = 12

    private let bytes: ImageBytes
    private let place: String
    let count: Int

    init(_ block: UnsafeRawBufferPointer, _ place: String) throws(ErofsError) {
        bytes = ImageBytes(block)
        self.place = place
        count = Int(try bytes.integer(at: 8, as: UInt16.self, place)) / Int(Self.entrySize)
    }

    func entry(_ number: Int) throws(ErofsError) -> (name: UnsafeRawBufferPointer, nid: UInt64, type: UInt8) {
        let at = UInt64(number) * Self.entrySize
        let start = UInt64(try bytes.integer(at: at + 8, as: UInt16.self, place))
        let end =
            number + 1 < count
            ? UInt64(try bytes.integer(at: at + Self.entrySize + 8, as: UInt16.self, place)) : bytes.count
        // Zeros may follow the last name.
        let name = try bytes.slice(at: start, count: end - min(start, end), place)
        return (
            UnsafeRawBufferPointer(rebasing: name[..<(name.firstIndex(of: 0) ?? name.endIndex)]),
            try bytes.integer(at: at, place), try bytes.integer(at: at + 10, place)
        )
    }
}
