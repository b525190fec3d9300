/// A byte of a file in a bootstrap, with its location on the devices.
package struct DataLocation: Equatable, Sendable {
    /// The file's path from the root, with `/` between names. Names may be any bytes.
    package var path: [UInt8]
    /// Offset in the file, in bytes.
    package var offset: UInt64
    /// Number of the device, from 1.
    package var device: Int
    /// Offset on the device, in bytes.
    package var deviceOffset: UInt64
}

/// Finds files by the location of their data. The bootstrap must have passed `BootstrapValidator`.
package struct DataFinder {
    private let reader: TreeReader
    private let maxInodes: Int

    /// Returns the first location of a file's data that `isWanted` chooses, for each device in `devices` that has one.
    ///
    /// - Parameters:
    /// - maxInodes: the search ends after this many inodes.
    /// - isWanted: gets a device and a range on it, and returns the offset of a wanted byte in the range, if there is
    ///   one.
    package static func find(
        _ image: UnsafeRawBufferPointer, devices: Set<Int>, maxInodes: Int,
        isWanted: (Int, Range<UInt64>) -> UInt64?
    ) throws(ErofsError) -> [Int: DataLocation] {
        try DataFinder(image, maxInodes: maxInodes).search(devices, isWanted)
    }

    /// Passes on the locations of chosen parts of files, until `isOver`.
    /// - Parameter choose: gets the path of a directory or a regular file, and returns the wanted ranges of a file. Nil
    ///   skips the path, with everything below it.
    package static func locate(
        _ image: UnsafeRawBufferPointer, isOver: () -> Bool,
        choose: (_ path: [UInt8], _ isFile: Bool) throws -> [Range<UInt64>]?, use: (FilePiece) -> Void
    ) throws {
        let reader = TreeReader(bytes: ImageBytes(image), superblock: try Superblock(image: image))
        var pending: [(nid: UInt64, prefix: [UInt8])] = [(UInt64(reader.superblock.rootNid), [])]
        while let directory = pending.popLast() {
            for entry in try reader.entries(of: try reader.inode(directory.nid)) {
                if isOver() { return }
                let isFile: Bool = entry.type == FileType.regular.rawValue
                let path: [UInt8] = directory.prefix + entry.name
                guard isFile || entry.type == FileType.directory.rawValue, let ranges = try choose(path, isFile) else {
                    continue
                }
                if !isFile { pending.append((entry.nid, path + [UInt8(ascii: "/")])) }
                for range in ranges where isFile && !isOver() {
                    try reader.pieces(of: try reader.inode(entry.nid), in: range) { piece in
                        if let part: FilePiece = piece.part(in: range) { use(part) }
                    }
                }
            }
        }
    }

    init(_ image: UnsafeRawBufferPointer, maxInodes: Int) throws(ErofsError) {
        reader = TreeReader(bytes: ImageBytes(image), superblock: try Superblock(image: image))
        self.maxInodes = maxInodes
    }

    private func search(
        _ devices: Set<Int>, _ isWanted: (Int, Range<UInt64>) -> UInt64?
    ) throws(ErofsError) -> [Int: DataLocation] {
        var found: [Int: DataLocation] = [:]
        try eachFile { inode, path throws(ErofsError) in
            try eachPiece(of: inode) { device, range, offset in
                guard devices.contains(device), found[device] == nil, let at = isWanted(device, range) else { return }
                found[device] = DataLocation(
                    path: path(), offset: offset + (at - range.lowerBound), device: device, deviceOffset: at)
            }
            return found.count < devices.count
        }
        return found
    }

    /// Passes on regular files with their paths, until `use` returns false or `maxInodes` were looked at.
    func eachFile(_ use: (Inode, _ path: () -> [UInt8]) throws(ErofsError) -> Bool) throws(ErofsError) {
        var left = maxInodes
        // Paths are put together when they are needed: a hostile tree may have very many long ones.
        var directories: [(nid: UInt64, parent: Int, name: [UInt8])] = [(UInt64(reader.superblock.rootNid), 0, [])]
        func path(of name: [UInt8], in directory: Int) -> [UInt8] {
            var (names, at) = ([name], directory)
            while at != 0 {
                names.append(directories[at].name)
                at = directories[at].parent
            }
            return Array(names.reversed().joined(separator: [UInt8(ascii: "/")]))
        }
        var pending = [0]
        while let directory = pending.popLast() {
            for entry in try reader.entries(of: try reader.inode(directories[directory].nid)) {
                guard left > 0 else { return }
                left -= 1
                if entry.type == FileType.directory.rawValue {
                    pending.append(directories.count)
                    directories.append((entry.nid, directory, entry.name))
                } else if entry.type == FileType.regular.rawValue {
                    guard try use(try reader.inode(entry.nid), { path(of: entry.name, in: directory) }) else { return }
                }
            }
        }
    }

    /// Passes on each piece of a file's data: the device, the range on it, and the offset in the file.
    func eachPiece(of inode: Inode, _ use: (Int, Range<UInt64>, UInt64) -> Void) throws(ErofsError) {
        try reader.pieces(of: inode) { piece in
            use(piece.device, piece.deviceOffset..<piece.deviceOffset + piece.count, piece.offset)
        }
    }
}
