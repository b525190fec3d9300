/// The tree of files that a bootstrap describes, to be read without a mount. Value type.
///
/// The bootstrap may be hostile: it is checked as before a mount, so every walk ends, and names are names.
package struct BootstrapTree: Sendable {
    /// A name in a directory.
    package struct Entry: Equatable, Sendable {
        package let name: [UInt8]
        package let node: UInt64
        package let type: FileType
    }

    /// An inode, with everything that stat(2) tells of it.
    package struct Node: Equatable, Sendable {
        package let number: UInt64
        package let type: FileType
        /// The lowest 12 bits of the mode.
        package let permissions: UInt16
        package let uid: UInt32
        package let gid: UInt32
        package let size: UInt64
        /// Number of its names in the whole image.
        package let links: UInt32
        /// Modification time: seconds since 1970, and nanoseconds.
        package let seconds: UInt64
        package let nanoseconds: UInt32
        /// Of a device node.
        package let device: FileTree.DeviceNumber?
    }

    package let image: [UInt8]
    private let superblock: Superblock

    /// Checks the whole bootstrap. `devices` has the raw size of each blob, in bytes.
    package init(_ image: [UInt8], devices: [UInt64]) throws(ErofsError) {
        let result: Result<Superblock, ErofsError> = image.withUnsafeBytes { raw in
            Result { () throws(ErofsError) in
                try BootstrapValidator.validate(raw, devices: devices)
                return try Superblock(image: raw)
            }
        }
        superblock = try result.get()
        self.image = image
    }

    package var root: UInt64 { UInt64(superblock.rootNid) }

    private func reading<Value>(
        _ body: (TreeReader) throws(ErofsError) -> Value
    ) throws(ErofsError) -> Value {
        let result: Result<Value, ErofsError> = image.withUnsafeBytes { raw in
            Result { () throws(ErofsError) in
                try body(TreeReader(bytes: ImageBytes(raw), superblock: superblock))
            }
        }
        return try result.get()
    }

    // Each `number` is that of a node of this tree.

    package func node(_ number: UInt64) throws(ErofsError) -> Node {
        try reading { reader throws(ErofsError) in
            let inode = try reader.inode(number)
            // A compact inode has the image's build time.
            let time = inode.isExtended ? inode.offset + 32 : Superblock.offset + 24
            let isDevice = inode.type == .characterDevice || inode.type == .blockDevice
            return Node(
                number: number, type: inode.type, permissions: inode.mode & 0o7777, uid: inode.uid, gid: inode.gid,
                size: inode.size, links: inode.linkCount, seconds: try reader.bytes.integer(at: time, inode.place),
                nanoseconds: min(999_999_999, try reader.bytes.integer(at: time + 8, inode.place)),
                device: isDevice ? FileTree.DeviceNumber(encoded: inode.union) : nil)
        }
    }

    /// The names in a directory in byte order, without `.` and `..`.
    package func entries(of number: UInt64) throws(ErofsError) -> [Entry] {
        try reading { reader throws(ErofsError) in
            try reader.entries(of: try reader.inode(number)).compactMap { name, nid, type in
                FileType(rawValue: type).map { Entry(name: name, node: nid, type: $0) }
            }
        }
    }

    package func target(ofLink number: UInt64) throws(ErofsError) -> [UInt8] {
        try reading { reader throws(ErofsError) in try reader.target(of: try reader.inode(number)) }
    }

    package func attributes(of number: UInt64) throws(ErofsError) -> [FileTree.Xattr] {
        try reading { reader throws(ErofsError) in try reader.attributes(of: try reader.inode(number)) }
    }

    /// The places of a regular file's data, in order. Holes have none. With `range`, of this part of it.
    package func pieces(of number: UInt64, in range: Range<UInt64>? = nil) throws(ErofsError) -> [FilePiece] {
        try reading { reader throws(ErofsError) in
            var pieces: [FilePiece] = []
            try reader.pieces(of: try reader.inode(number), in: range ?? 0..<UInt64.max) { piece in
                guard let piece = range.map(piece.part) ?? piece else { return }
                if let last = pieces.last, last.device == piece.device, last.offset + last.count == piece.offset,
                    last.deviceOffset + last.count == piece.deviceOffset
                {
                    pieces[pieces.count - 1].count += piece.count
                } else {
                    pieces.append(piece)
                }
            }
            return pieces
        }
    }
}

// MARK: - Names

extension BootstrapTree {
    /// The node with a name in a directory; nil if there is none. Also for `.` and `..`.
    package func child(_ name: [UInt8], of directory: UInt64) throws(ErofsError) -> UInt64? {
        try reading { reader throws(ErofsError) in
            let directory = try reader.inode(directory)
            let found: Result<UInt64?, ErofsError> = name.withUnsafeBytes { raw in
                Result { () throws(ErofsError) in try reader.find(raw, in: directory) }
            }
            return try found.get()
        }
    }

    /// Passes on the names in a directory in byte order, with `.` and `..`, from a position on until `take` returns
    /// false. The position after each name comes with it; 0 is the first.
    package func list(
        _ directory: UInt64, from position: UInt64, _ take: (Entry, _ next: UInt64) throws(ErofsError) -> Bool
    ) throws(ErofsError) {
        // A position is the number of a block, and that of an entry in it.
        let bits: UInt64 = 12
        try reading { reader throws(ErofsError) in
            let inode = try reader.inode(directory)
            var first = Int(position & (1 << bits - 1))
            let blocks = reader.blockCount(of: inode)
            for number in min(position >> bits, blocks)..<blocks {
                let block = try reader.block(number, of: inode)
                for index in min(first, block.count)..<block.count {
                    let entry = try block.entry(index)
                    guard let type = FileType(rawValue: entry.type) else { continue }
                    let next = index + 1 < block.count ? number << bits + UInt64(index + 1) : (number + 1) << bits
                    guard try take(Entry(name: Array(entry.name), node: entry.nid, type: type), next) else { return }
                }
                first = 0
            }
        }
    }
}

// MARK: - Paths

extension BootstrapTree {
    /// The result of a search for a path.
    package enum Found: Equatable, Sendable {
        /// The node, and its name where the path led to.
        case node(UInt64, name: [UInt8])
        case missing
        /// More than `maxLinks` symbolic links on the way.
        case tooManyLinks
    }

    /// Limit of symbolic links on the way to a file, as in Linux.
    private static let maxLinks = 40

    /// Finds a path as a program in a container would: links are followed, the last one too, and `..` of the root is the
    /// root.
    package func find(_ path: [UInt8]) throws(ErofsError) -> Found {
        let slash = UInt8(ascii: "/")
        var rest = Array(path.split(separator: slash).reversed())
        var way: [(node: UInt64, name: [UInt8])] = []
        var links = 0
        while let name = rest.popLast() {
            if name.elementsEqual([UInt8(ascii: ".")]) { continue }
            if name.elementsEqual(Array("..".utf8)) {
                _ = way.popLast()
                continue
            }
            let directory = way.last?.node ?? root
            guard try node(directory).type == .directory, let child = try child(Array(name), of: directory) else {
                return .missing
            }
            guard try node(child).type == .symlink else {
                way.append((child, Array(name)))
                continue
            }
            links += 1
            guard links <= Self.maxLinks else { return .tooManyLinks }
            let target = try target(ofLink: child)
            if target.first == slash { way = [] }
            rest += target.split(separator: slash).reversed()
        }
        return .node(way.last?.node ?? root, name: way.last?.name ?? [])
    }
}
