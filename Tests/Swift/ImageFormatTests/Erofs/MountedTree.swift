import ChunkCore
import Glibc
import LinuxSystem
import TestSupport
import Testing

@testable import ImageFormat

/// Devices whose blocks all differ, and a bootstrap on them, as files.
struct MountedTree {
    let scratch: ScratchDirectory
    private let tree: FileTree
    private let devices: [String]
    private let image: String

    /// `devices`: their sizes in blocks.
    init(_ tree: FileTree, bootstrap: [UInt8], devices: [Int]) throws {
        self.tree = tree
        scratch = try ScratchDirectory("writer")
        image = scratch.appending("bootstrap")
        try Self.write(bootstrap, to: image)
        self.devices = try devices.enumerated().map { [scratch] number, blocks in
            let path = scratch.appending("device\(number + 1)")
            try Self.write((0..<blocks).flatMap { Self.block($0, of: number + 1) }, to: path)
            return path
        }
    }

    private static func write(_ bytes: [UInt8], to path: String) throws {
        let file = try File(path: path, flags: O_WRONLY | O_CREAT, mode: 0o644)
        try bytes.withUnsafeBytes { try file.writeAll($0, at: 0) }
    }

    private static func block(_ number: Int, of device: Int) -> [UInt8] {
        let mark = [UInt8(device), UInt8(truncatingIfNeeded: number), UInt8(truncatingIfNeeded: number >> 8), 1]
        return Array(repeatElement(mark, count: Limits.blockSize / 4).joined())
    }

    func checkWithTool() throws {
        try Command("fsck.erofs", devices.map { "--device=" + $0 } + [image]).require()
    }

    /// Mounts a bootstrap as it is, or spread.
    static func mount(
        _ image: String, _ devices: [String], _ form: SpreadImage.Form?, after start: InodeNumbers.Position = .lowest,
        at target: String
    ) throws {
        guard let form else { return try Mount.erofs(image: image, devices: devices, at: target) }
        let bootstrap = try File(path: image, flags: O_RDONLY).contents(limit: Limits.maxBootstrapSize)
        let path = "\(image).\(form)"
        let uuid = [UInt8](repeating: 1, count: 16)
        let contents = try bootstrap.withUnsafeBytes { try SpreadImage.write($0, form: form, after: start, uuid: uuid) }
        let file = try File(path: path, flags: O_WRONLY | O_CREAT | O_TRUNC)
        try file.truncate(to: UInt64(contents.size))
        for part in contents.parts { try file.writeAll(part.bytes, at: UInt64(part.offset)) }
        guard form == .nested else { return try Mount.erofs(image: path, devices: devices + [image], at: target) }
        let loop = try LoopDevice(on: try File(path: path, flags: O_RDONLY), isDirect: false)
        let outer = try Mount.detachedErofs(image: loop.path, devices: [])
        defer { withExtendedLifetime((loop, outer)) {} }
        try Mount.erofs(
            image: "/proc/self/fd/\(outer.descriptor)/\(SpreadImage.fileName)", devices: devices + [image], at: target)
    }

    /// Mounts it in each form, and compares what system calls return with the tree.
    func compareWithKernel() throws {
        for form in [nil] + SpreadImage.Form.allCases { try compare(form) }
    }

    private func compare(_ form: SpreadImage.Form?) throws {
        let target = try scratch.makeDirectory("mount-" + (form.map { "\($0)" } ?? "dense"))
        try Self.mount(image, devices, form, at: target)
        defer { try? Mount.unmount(target, lazily: true) }
        var links = [Int](repeating: 0, count: tree.inodes.count)
        for node in tree.inodes {
            guard case .directory(let directory) = node.body else { continue }
            for entry in directory.entries where entry.inode >= 0 { links[entry.inode] += 1 }
        }
        /// Inode numbers of the mount.
        var numbers: [Int: UInt] = [:]
        var pending = [(BytePath(target), 0)]
        while let (path, number) = pending.popLast() {
            let status = try path.status()
            #expect(numbers[number] ?? UInt(status.st_ino) == UInt(status.st_ino), "\(path) is another file")
            if numbers.updateValue(UInt(status.st_ino), forKey: number) == nil {
                try compare(path, tree.inodes[number], status)
            }
            guard case .directory(let directory) = tree.inodes[number].body else {
                #expect(Int(status.st_nlink) == links[number], "\(path)")
                continue
            }
            let entries = directory.entries.filter { $0.inode >= 0 }
            #expect(try path.entries() == entries.map(\.name), "\(path)")
            pending += entries.map { (path.appending($0.name), $0.inode) }
        }
        if form != nil { #expect(Set(numbers.values.map { Double(1 << 63 | $0) }).count == numbers.count) }
    }

    private func compare(_ path: BytePath, _ node: FileTree.Node, _ status: stat) throws {
        let attributes = node.attributes
        #expect(UInt16(status.st_mode) == node.body.type.modeBits | attributes.permissions, "\(path)")
        #expect(status.st_uid == attributes.uid && status.st_gid == attributes.gid, "\(path)")
        #expect(UInt64(status.st_mtim.tv_sec) == attributes.seconds, "\(path)")
        #expect(UInt32(status.st_mtim.tv_nsec) == attributes.nanoseconds, "\(path)")
        let found = try ExtendedAttributes.all(path).map { FileTree.Xattr($0.name, $0.value) }
        #expect(found == attributes.xattrs.sorted { $0.name.lexicographicallyPrecedes($1.name) }, "\(path)")
        switch node.body {
        case .symlink(let target): #expect(try path.readLink() == target, "\(path)")
        case .characterDevice(let device), .blockDevice(let device):
            #expect(UInt32(status.st_rdev) == device.encoded, "\(path)")
        case .file(let size, let extents):
            #expect(UInt64(status.st_size) == size, "\(path)")
            // Of very large files, the blocks with data are enough.
            let file = try path.open(O_RDONLY)
            for extent in extents {
                for number in 0..<extent.count {
                    try compare(
                        path, file, block: extent.fileBlock + number, size,
                        Self.block(Int(extent.block + number), of: Int(extent.device)))
                }
            }
            let used = Set(extents.flatMap { $0.fileBlock..<$0.fileBlock + $0.count })
            let zeros = [UInt8](repeating: 0, count: Limits.blockSize)
            for hole in 0..<UInt32(min(64, size / UInt64(Limits.blockSize))) where !used.contains(hole) {
                try compare(path, file, block: hole, size, zeros)
            }
        case .directory, .fifo, .socket: break
        }
    }

    private func compare(_ path: BytePath, _ file: File, block: UInt32, _ size: UInt64, _ expected: [UInt8]) throws {
        let start = UInt64(block) * UInt64(Limits.blockSize)
        var found = [UInt8](repeating: 0, count: Int(min(size - start, UInt64(Limits.blockSize))))
        let count = try found.withUnsafeMutableBytes { try file.readAll(into: $0, at: start) }
        #expect(count == found.count && expected.starts(with: found), "\(path), block \(block)")
    }
}
