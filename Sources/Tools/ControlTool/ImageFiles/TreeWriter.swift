import CLinux
import Glibc
import ImageBuild
import ImageFormat
import LinuxSystem

/// Writes a tree of an image into a directory, and never outside it: each name is opened in its own directory, and no
/// link is followed.
///
/// Unchecked: one job after the other uses it. It blocks.
final class TreeWriter: @unchecked Sendable {
    private struct Folder {
        let node: UInt64
        let parent: Int
        let name: EntryName
    }

    private struct Item {
        let node: BootstrapTree.Node
        let folder: Int
        let name: EntryName
    }

    /// Limit of directories that are kept open.
    private static let maxOpen = 64
    /// UTIME_OMIT of utimensat(2), which Glibc's Swift module leaves out.
    private static let leaveTime = timespec(tv_sec: 0, tv_nsec: (1 << 30) - 2)

    private let tree: BootstrapTree
    private let options: ExtractionOptions
    private let path: String
    /// Every directory comes behind its parent. The first is the target.
    private var folders: [Folder]
    /// Whether the target gets the attributes of the image's directory.
    private let ownsTarget: Bool
    private var open: [Int: File]
    private var counts = ExtractionCounts()

    /// Files with data, in the order in which their data lies on the devices.
    private var files: [Item] = []
    /// Further names of files, each with the file's first name. A name of a file that was left out has none.
    private var names: [(item: Item, first: Item)] = []
    private var skipped: Set<UInt64> = []
    /// Directories that were there before, and were read-only or of other users, by their number.
    private var held: [Int: HeldDirectory] = [:]
    /// The file that is being written.
    private var current: (number: Int, file: File)?
    /// The name that new files have until they are complete. No image can have it, since it is random.
    private let temporary = Array(".chunkctl-\(UInt64.random(in: .min ... .max))".utf8CString)
    private var temporaryFolder: Int?

    init(_ tree: BootstrapTree, _ node: UInt64, name: [UInt8], to path: String, _ options: ExtractionOptions) throws {
        self.tree = tree
        self.options = options
        self.path = path
        let isNew = mkdir(path, 0o755) == 0
        if !isNew, errno != EEXIST { throw SystemError(errno, "mkdir", path) }
        let target = try Directory.open(path)
        if geteuid() == 0 { try Self.requireOwn(target, path) }
        open = [0: target]
        folders = [Folder(node: node, parent: 0, name: Array(".".utf8CString))]
        let found = try tree.node(node)
        ownsTarget = isNew && found.type == .directory
        if found.type != .directory { single = Item(node: found, folder: 0, name: Self.entryName(name)) }
        if options.overwrites { held[0] = try HeldDirectory(unlocking: target) }
    }

    /// Refuses a directory in which others could exchange a file before it gets its owner and mode.
    private static func requireOwn(_ directory: File, _ path: String) throws {
        guard try !directory.isOpenToOthers() else {
            throw SystemError(
                EACCES, "extract as root",
                "other users can write to \(path): choose a directory that only root can write to")
        }
    }

    /// The only file, if the node is no directory.
    private var single: Item?

    private static func entryName(_ name: [UInt8]) -> EntryName { name.map { CChar(bitPattern: $0) } + [0] }

    // MARK: - Steps

    /// Makes all directories, and all files without data. Returns the data that the others need.
    func begin() throws -> [WantedPiece] {
        var withData: [(item: Item, pieces: [FilePiece])] = []
        var firsts: [UInt64: Item] = [:]
        func add(_ item: Item) throws {
            // The inode's own count of names may be a lie.
            if let first = firsts[item.node.number] { return names.append((item, first)) }
            firsts[item.node.number] = item
            let pieces = try tree.pieces(of: item.node.number)
            if pieces.isEmpty { try make(item) } else { withData.append((item, pieces)) }
        }
        if let single {
            try add(single)
        } else {
            counts.directories = 1
            var pending = [0]
            while let number = pending.popLast() {
                for entry in try tree.entries(of: folders[number].node) {
                    let name = Self.entryName(entry.name)
                    guard entry.type == .directory else {
                        try add(Item(node: try tree.node(entry.node), folder: number, name: name))
                        continue
                    }
                    folders.append(Folder(node: entry.node, parent: number, name: name))
                    pending.append(folders.count - 1)
                    try makeDirectory(name, in: number)
                }
            }
        }
        withData.sort { a, b in
            let (a, b) = (a.pieces[0], b.pieces[0])
            return a.device != b.device ? a.device < b.device : a.deviceOffset < b.deviceOffset
        }
        files = withData.map(\.item)
        return withData.enumerated().flatMap { number, file in
            file.pieces.map { WantedPiece(file: number, piece: $0) }
        }
    }

    /// Writes data of a file. The files come in their order, each as a whole.
    func write(_ bytes: UnsafeRawBufferPointer, to number: Int, at offset: UInt64) throws {
        if current?.number != number {
            try endFile()
            let item = files[number]
            current = (number, try newFile(for: item))
        }
        guard let file = current?.file else { return }
        try naming(files[number]) { () throws(SystemError) in try file.writeAll(bytes, at: offset) }
    }

    /// Adds the further names of files, and the attributes of directories, whose times changed with every new name.
    func end() throws -> ExtractionCounts {
        try endFile()
        for (item, first) in names where !skipped.contains(first.node.number) {
            try naming(item) { () throws(SystemError) in
                let (from, to) = (try folder(first.folder), try folder(item.folder))
                temporaryFolder = item.folder
                try retrying("linkat") { linkat(from.descriptor, first.name, to.descriptor, temporary, 0) }
                try nameTemporary(item)
            }
        }
        for number in folders.indices.reversed() where single == nil && (number > 0 || ownsTarget) {
            let item = Item(node: try tree.node(folders[number].node), folder: number, name: Array(".".utf8CString))
            try naming(item) { () throws(SystemError) in
                // The old mode could lock out its owner. The new one follows in any case.
                let directory = held.removeValue(forKey: number)
                if geteuid() == 0 { try directory?.giveBack(try folder(number)) }
            }
            try setAttributes(of: item, as: item.name)
        }
        try held.removeValue(forKey: 0)?.giveBack(try folder(0))
        return counts
    }

    /// Removes the file that is not complete, and gives directories back that were there before.
    func abandon() {
        current = nil
        if let number = temporaryFolder, let folder = try? folder(number) { unlinkat(folder.descriptor, temporary, 0) }
        // One that is gone needs nothing.
        for (number, directory) in held { try? directory.giveBack(try folder(number)) }
    }

    // MARK: - Files

    private func endFile() throws {
        guard let (number, _) = current else { return }
        current = nil
        try finish(files[number])
    }

    /// Makes a file, a link or a special file that has no data.
    private func make(_ item: Item) throws {
        let node = item.node
        if node.type == .regular {
            _ = try newFile(for: item)
            return try finish(item)
        }
        let isDevice = [.characterDevice, .blockDevice].contains(node.type)
        let isMade = try naming(item) { () throws(SystemError) -> Bool in
            if isDevice && !options.keepsOwners { return false }
            let folder = try folder(item.folder).descriptor
            temporaryFolder = item.folder
            do throws(SystemError) {
                try retrying("mknodat") { [tree, temporary] () -> Int32 in
                    switch node.type {
                    case .symlink:
                        guard let target = try? tree.target(ofLink: node.number) else { return -1 }
                        return symlinkat(Self.entryName(target), folder, temporary)
                    case .characterDevice, .blockDevice:
                        let kind = node.type == .blockDevice ? Glibc.S_IFBLK : Glibc.S_IFCHR
                        return mknodat(folder, temporary, kind | 0o600, dev_t(node.device?.encoded ?? 0))
                    default:
                        return mknodat(folder, temporary, (node.type == .fifo ? S_IFIFO : S_IFSOCK) | 0o600, 0)
                    }
                }
                return true
            } catch {
                guard isDevice, error.errno == EPERM else { throw error }
                return false
            }
        }
        if isMade { return try finish(item) }
        skipped.insert(node.number)
        counts.skippedNodes += 1
    }

    private func newFile(for item: Item) throws -> File {
        try naming(item) { () throws(SystemError) in
            let folder = try folder(item.folder)
            temporaryFolder = item.folder
            let file = try folder.openEntry(temporary, flags: O_WRONLY | O_CREAT | O_EXCL)
            // Parts that are not written stay holes.
            try file.truncate(to: item.node.size)
            return file
        }
    }

    private func finish(_ item: Item) throws {
        try setAttributes(of: item, as: temporary)
        try naming(item) { () throws(SystemError) in try nameTemporary(item) }
        if item.node.type == .regular {
            counts.files += 1
            counts.bytes += item.node.size
        } else {
            counts.others += 1
        }
    }

    private func nameTemporary(_ item: Item) throws(SystemError) {
        let folder = try folder(item.folder).descriptor
        try retrying("renameat") { renameat(folder, temporary, folder, item.name) }
        temporaryFolder = nil
    }

    private func setAttributes(of item: Item, as name: EntryName) throws {
        let node = item.node
        let attributes = try tree.attributes(of: node.number)
        try naming(item) { () throws(SystemError) in
            let folder = try folder(item.folder)
            if options.keepsOwners {
                try retrying("fchownat") {
                    fchownat(folder.descriptor, name, node.uid, node.gid, AT_SYMLINK_NOFOLLOW)
                }
            }
            // A new owner removes capabilities, and a new access list changes the mode.
            for attribute in attributes {
                // Capabilities and labels are rights, as owners are.
                let isRight =
                    attribute.name.starts(with: Array("security.".utf8))
                    || attribute.name.starts(with: Array("trusted.".utf8))
                if isRight && !options.keepsOwners {
                    counts.skippedAttributes += 1
                    continue
                }
                do throws(SystemError) { try folder.setAttribute(attribute.name, attribute.value, of: name) } catch {
                    counts.skippedAttributes += 1
                }
            }
            let time = timespec(tv_sec: Int(clamping: node.seconds), tv_nsec: Int(node.nanoseconds))
            try retrying("utimensat") {
                utimensat(folder.descriptor, name, [Self.leaveTime, time], AT_SYMLINK_NOFOLLOW)
            }
            if node.type != .symlink {
                let mode = mode_t(node.permissions) & (options.keepsOwners ? 0o7777 : 0o1777)
                try retrying("fchmodat") { fchmodat(folder.descriptor, name, mode, 0) }
            }
        }
    }

    // MARK: - Directories

    private func makeDirectory(_ name: EntryName, in number: Int) throws {
        let item = Item(node: try tree.node(folders[folders.count - 1].node), folder: number, name: name)
        try naming(item) { () throws(SystemError) in
            let parent = try folder(number)
            do throws(SystemError) {
                try retrying("mkdirat") { mkdirat(parent.descriptor, name, 0o700) }
            } catch  where error.errno == EEXIST && options.overwrites {
                // The entry must be a directory: a link to one is refused.
                let found: File
                do throws(SystemError) {
                    found = try parent.openEntry(name, flags: O_RDONLY | O_DIRECTORY)
                } catch  where error.errno == EACCES {
                    // It is a directory that its owner may not read.
                    _ = try retrying("fchmodat") { fchmodat(parent.descriptor, name, 0o700, 0) }
                    return
                }
                // Its owner must not exchange files while they are written.
                let isForeign = geteuid() == 0 ? try found.isOpenToOthers() : false
                held[folders.count - 1] = isForeign ? try HeldDirectory(found) : try HeldDirectory(unlocking: found)
            }
        }
        counts.directories += 1
    }

    /// An open directory of the target.
    private func folder(_ number: Int) throws(SystemError) -> File {
        var closed: [Int] = []
        var at = number
        while open[at] == nil {
            closed.append(at)
            at = folders[at].parent
        }
        guard var file = open[at] else { throw SystemError(ENOENT, "openat", path) }
        for number in closed.reversed() {
            file = try file.openEntry(folders[number].name, flags: O_RDONLY | O_DIRECTORY)
            if open.count >= Self.maxOpen { open = open.filter { $0.key == 0 } }
            open[number] = file
        }
        return file
    }

    /// Adds the path of a file to an error.
    private func naming<Value>(_ item: Item, _ body: () throws(SystemError) -> Value) throws -> Value {
        do throws(SystemError) { return try body() } catch {
            var names = [DirectoryStream.text(item.name)]
            var at = item.folder
            while at > 0 {
                names.append(DirectoryStream.text(folders[at].name))
                at = folders[at].parent
            }
            let place = ([path] + names.reversed()).joined(separator: "/")
            throw ImageBuildError(.inputOutput, "cannot write \(place)", cause: error)
        }
    }
}
