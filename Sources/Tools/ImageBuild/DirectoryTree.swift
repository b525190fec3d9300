import Glibc
import ImageFormat
import LinuxSystem

/// The tree of a plain directory, and the data of its files. Names are bytes, since they need not be UTF-8.
struct DirectoryTree: Sendable {
    /// A directory whose entries are being added.
    private struct Level {
        let path: EntryName
        let inode: Int
        /// Names that are still to come, the next one last.
        var names: [[UInt8]]
        var entries: [FileTree.Entry] = []
    }

    private(set) var tree = FileTree(inodes: [])
    private(set) var data = TreeData()
    /// Inodes of files with several names.
    private var linked: [FileIdentity: Int] = [:]

    /// Reads the tree in the order that `tar --sort=name` has: names in byte order, and each directory's contents right
    /// after it. It uses no recursion. Blocks.
    init(_ root: String, _ cancellation: Cancellation) throws {
        var levels: [Level] = []
        func enter(_ path: EntryName, _ inode: Int) throws {
            levels.append(Level(path: path, inode: inode, names: try Self.names(path)))
        }
        let path = Array(root.utf8CString)
        tree.inodes.append(try node(path, try Self.status(path)))
        try enter(path, 0)
        while let top = levels.indices.last {
            guard let name = levels[top].names.popLast() else {
                tree.inodes[levels[top].inode].body = .directory(.init(levels[top].entries))
                levels.removeLast()
                continue
            }
            try cancellation.check()
            let separator = levels[top].path.dropLast().last == 0x2F ? [] : [CChar(0x2F)]
            let parent: [CChar] = Array(levels[top].path.dropLast()) + separator
            let path: [CChar] = parent + name.map { CChar(bitPattern: $0) } + [0]
            let status = try Self.status(path)
            let identity = FileIdentity(device: UInt64(status.st_dev), inode: UInt64(status.st_ino))
            let isDirectory = status.st_mode & S_IFMT == S_IFDIR
            let known = isDirectory ? nil : linked[identity]
            let inode = known ?? tree.inodes.count
            if known == nil {
                tree.inodes.append(try node(path, status))
                if status.st_nlink > 1 { linked[identity] = inode }
            }
            levels[top].entries.append(.init(name: name, inode: inode))
            if isDirectory { try enter(path, inode) }
        }
    }

    /// The names in a directory, in falling byte order.
    private static func names(_ path: EntryName) throws -> [[UInt8]] {
        try reading {
            let flags = O_RDONLY | O_DIRECTORY | O_NOFOLLOW | O_CLOEXEC
            let descriptor = try retrying("open", DirectoryStream.text(path)) { open(path, flags) }
            let stream = try DirectoryStream(owning: descriptor)
            var names: [[UInt8]] = []
            while let entry = try stream.next() { names.append(entry.name.dropLast().map { UInt8(bitPattern: $0) }) }
            return names.sorted { $1.lexicographicallyPrecedes($0) }
        }
    }

    private static func status(_ path: EntryName) throws -> stat {
        var status = stat()
        _ = try reading { try retrying("lstat", DirectoryStream.text(path)) { lstat(path, &status) } }
        return status
    }

    /// Runs system calls that read the tree, and adds advice to their error.
    static func reading<Value>(_ body: () throws -> Value) throws -> Value {
        do { return try body() } catch let error as SystemError {
            let advice =
                error.errno == EACCES
                ? "; run chunkctl as a user with read access, or remove the file from the tree" : ""
            throw ImageBuildError(.inputOutput, "cannot read the whole tree\(advice)", cause: error)
        }
    }

    // MARK: - Inodes

    private mutating func node(_ path: EntryName, _ status: stat) throws -> FileTree.Node {
        FileTree.Node(try Self.attributes(path, status), try body(path, status))
    }

    private mutating func body(_ path: EntryName, _ status: stat) throws -> FileTree.Body {
        let device = UInt64(status.st_rdev)
        // makedev(3): the numbers are in pieces.
        let number = FileTree.DeviceNumber(
            major: UInt32(device >> 8 & 0xFFF | device >> 32 & 0xFFFF_F000),
            minor: UInt32(device & 0xFF | device >> 12 & 0xFFFF_FF00))
        switch status.st_mode & S_IFMT {
        case S_IFREG:
            let size = UInt64(status.st_size)
            return .file(size: size, size == 0 ? [] : try data.add(path, size: size))
        case S_IFDIR: return .directory(.init([]))
        case S_IFLNK: return .symlink(try Self.target(path))
        case S_IFCHR: return .characterDevice(number)
        case S_IFBLK: return .blockDevice(number)
        case S_IFIFO: return .fifo
        default: return .socket
        }
    }

    private static func target(_ path: EntryName) throws -> [UInt8] {
        var target = [CChar](repeating: 0, count: Int(PATH_MAX))
        let count: Int = try reading {
            try retrying("readlink", DirectoryStream.text(path)) { readlink(path, &target, target.count) }
        }
        return target[..<count].map { UInt8(bitPattern: $0) }
    }

    private static func attributes(_ path: EntryName, _ status: stat) throws -> FileTree.Attributes {
        let isAfter1970 = status.st_mtim.tv_sec >= 0
        var attributes = FileTree.Attributes(
            permissions: UInt16(status.st_mode & 0o7777), uid: status.st_uid, gid: status.st_gid,
            seconds: isAfter1970 ? UInt64(status.st_mtim.tv_sec) : 0,
            nanoseconds: isAfter1970 ? UInt32(status.st_mtim.tv_nsec) : 0)
        for (name, value) in try reading({ try Directory.attributes(of: path) })
        // An overlayfs above the image would obey its own attributes.
        where FileTree.Xattr.isStorable(name) && !name.starts(with: "trusted.overlay.".utf8) {
            attributes.xattrs.append(.init(name: name, value: value))
        }
        return attributes
    }
}
