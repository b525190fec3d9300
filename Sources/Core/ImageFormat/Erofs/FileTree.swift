import ChunkCore

/// A tree of files, as the metadata of an EROFS image describes it. File data lies on devices of its own, in whole
/// blocks of 4 KiB.
///
/// `BootstrapWriter` turns it into a bootstrap. Value type.
package struct FileTree: Sendable {
    /// A name in a directory, and the number of its inode in `inodes`.
    package struct Entry: Sendable {
        package let name: [UInt8]
        package let inode: Int

        package init(name: [UInt8], inode: Int) {
            self.name = name
            self.inode = inode
        }
    }

    /// An extended attribute by its full name, such as `security.capability`.
    package struct Xattr: Equatable, Sendable {
        package let name: [UInt8]
        package let value: [UInt8]

        package init(name: [UInt8], value: [UInt8]) {
            self.name = name
            self.value = value
        }

        /// Whether EROFS has a place for an attribute of this name.
        package static func isStorable(_ name: [UInt8]) -> Bool { XattrCoder.split(name) != nil }
    }

    /// Adjacent blocks of a file that are adjacent on a device too. Blocks without an extent are holes.
    package struct Extent: Equatable, Sendable {
        /// First block in the file.
        package var fileBlock: UInt32
        /// Number of the device, from 1.
        package var device: UInt16
        /// First block on the device.
        package var block: UInt32
        package var count: UInt32

        package init(fileBlock: UInt32, device: UInt16, block: UInt32, count: UInt32) {
            self.fileBlock = fileBlock
            self.device = device
            self.block = block
            self.count = count
        }
    }

    package struct DeviceNumber: Equatable, Sendable {
        package var major: UInt32
        package var minor: UInt32

        package init(major: UInt32, minor: UInt32) {
            self.major = major
            self.minor = minor
        }

        /// The number as Linux stores it in 32 bits: 12 bits for `major`, 20 bits for `minor` (`new_encode_dev`).
        package var encoded: UInt32 { minor & 0xFF | (major & 0xFFF) << 8 | (minor & 0xFFF00) << 12 }

        init(encoded: UInt32) {
            self.init(major: encoded >> 8 & 0xFFF, minor: encoded & 0xFF | encoded >> 12 & 0xFFF00)
        }
    }

    package enum Body: Sendable {
        case directory(Directory)
        /// Extents are in ascending order and do not overlap.
        case file(size: UInt64, [Extent])
        case symlink([UInt8])
        case characterDevice(DeviceNumber)
        case blockDevice(DeviceNumber)
        case fifo
        case socket

        var type: FileType {
            switch self {
            case .directory: .directory
            case .file: .regular
            case .symlink: .symlink
            case .characterDevice: .characterDevice
            case .blockDevice: .blockDevice
            case .fifo: .fifo
            case .socket: .socket
            }
        }
    }

    /// Owner, permissions, time and extended attributes of an inode.
    package struct Attributes: Equatable, Sendable {
        /// The lowest 12 bits of the mode.
        package var permissions: UInt16
        package var uid: UInt32
        package var gid: UInt32
        /// Modification time: seconds since 1970, and nanoseconds.
        package var seconds: UInt64
        package var nanoseconds: UInt32
        package var xattrs: [Xattr]

        package init(
            permissions: UInt16, uid: UInt32 = 0, gid: UInt32 = 0, seconds: UInt64 = 0, nanoseconds: UInt32 = 0,
            xattrs: [Xattr] = []
        ) {
            self.permissions = permissions
            self.uid = uid
            self.gid = gid
            self.seconds = seconds
            self.nanoseconds = nanoseconds
            self.xattrs = xattrs
        }
    }

    package struct Node: Sendable {
        package var attributes: Attributes
        package var body: Body

        package init(_ attributes: Attributes, _ body: Body) {
            self.attributes = attributes
            self.body = body
        }
    }

    /// Size in bytes of the parts of a file that can lie apart, or be holes, at little cost: 1 MiB, and more only for a
    /// file whose table of parts would be too long.
    package static func partSize(ofFileWith size: UInt64) -> UInt64 {
        var part: UInt64 = 1 << 20
        while size > part * BootstrapPlan.maxChunks { part *= 2 }
        return part
    }

    /// All inodes. The first is the root directory. A file with several names has several entries for one inode.
    package var inodes: [Node]

    package init(inodes: [Node]) { self.inodes = inodes }
}

extension FileTree {
    /// The names of a directory in byte order, `.` and `..` included, as EROFS needs them for its binary search.
    package struct Directory: Sendable {
        /// Stand for the inodes of `.` and `..`.
        static let itself = -1
        static let parent = -2
        static let entrySize = 12

        let entries: [Entry]
        /// For each block, the number of the entry behind its last one.
        let blockEnds: [Int]
        /// Bytes used in the last block.
        let lastBlockSize: Int

        package init(_ names: [Entry]) {
            // The first eight bytes of a name decide most comparisons.
            var sorted = names.map { (key: Self.key($0.name), entry: $0) }
            sorted.append((Self.key([0x2E]), Entry(name: [0x2E], inode: Self.itself)))
            sorted.append((Self.key([0x2E, 0x2E]), Entry(name: [0x2E, 0x2E], inode: Self.parent)))
            sorted.sort { a, b in
                a.key != b.key ? a.key < b.key : a.entry.name.lexicographicallyPrecedes(b.entry.name)
            }
            entries = sorted.map(\.entry)
            var ends: [Int] = []
            var used = 0
            for (number, entry) in entries.enumerated() {
                let size = Self.entrySize + entry.name.count
                if used + size > Limits.blockSize {
                    ends.append(number)
                    used = 0
                }
                used += size
            }
            blockEnds = ends + [entries.count]
            lastBlockSize = used
        }

        /// The first eight bytes of a name as a big-endian number. Names have no zero byte, so a shorter one comes
        /// first.
        private static func key(_ name: [UInt8]) -> UInt64 {
            var key: UInt64 = 0
            for index in 0..<min(8, name.count) { key |= UInt64(name[index]) << UInt64(56 - 8 * index) }
            return key
        }

        /// Size of the directory in bytes.
        var size: Int { (blockEnds.count - 1) * Limits.blockSize + lastBlockSize }
    }
}
