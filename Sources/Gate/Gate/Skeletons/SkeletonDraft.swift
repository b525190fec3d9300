import ChunkCore
import Glibc
import ImageFormat
import LinuxSystem

/// Creates the ordinary files of a skeleton before its layer has a bootstrap. Thread-safe.
///
/// Its entries are unverified, and it knows nothing of the rules for layers. `SkeletonWriter` keeps only what agrees with
/// the bootstrap.
final class SkeletonDraft: Sendable {
    /// A regular file with one name and no extended attributes.
    struct Stub: Equatable, Sendable {
        let size: UInt64
        let attributes: FileTree.Attributes
    }

    enum Item: Equatable, Sendable {
        case file(Stub)
        /// The position of its entries in `Content.directories`.
        case directory(Int)
    }

    /// All that the draft's directory contains.
    struct Content: Sendable {
        /// The root is the first.
        var directories: [[[UInt8]: Item]] = [[:]]
        var count: UInt64 = 0
    }

    /// A path without `stub` is one that no other path may lead through, such as a symbolic link.
    private typealias Entry = (path: [UInt8], stub: Stub?)

    private struct State {
        var waiting: ArraySlice<Entry> = []
        var bytes: Int = 0
        var isBegun: Bool = false
        var isStopped: Bool = false
        var hasEnded: Bool = false
        /// Nil after a failure.
        var content: Content?
    }

    /// A skeleton of fewer files takes only milliseconds.
    private static let minFiles: Int = 256
    /// Limit of memory, for about 100,000 entries. The writer creates the others.
    private static let maxBytes: Int = 24 << 20
    private static let bytesPerEntry: Int = 160

    let path: String
    private let mayContinue: @Sendable () throws -> Void
    private let state = Monitor(State())

    /// - Parameters:
    ///   - path: a directory that does not exist.
    ///   - mayContinue: called before each batch of entries.
    init(at path: String, mayContinue: @escaping @Sendable () throws -> Void) {
        self.path = path
        self.mayContinue = mayContinue
    }

    var isBegun: Bool { state.withLock { $0.isBegun } }

    /// Queues entries, and never waits for the disk.
    func add(_ entries: [LayerEntry]) {
        let begins: Bool = state.update { state in
            for entry in entries where state.bytes < Self.maxBytes && !state.isStopped && !state.hasEnded {
                switch entry.kind {
                case .file(let size, _):
                    state.waiting.append((entry.path, Stub(size: size, attributes: entry.attributes)))
                case .symlink: state.waiting.append((entry.path, nil))
                default: continue
                }
                state.bytes += entry.path.count + Self.bytesPerEntry
                state.bytes += entry.attributes.xattrs.reduce(0) { $0 + $1.name.count + $1.value.count }
            }
            return state.waiting.count >= Self.minFiles && !exchange(&state.isBegun, with: true)
        }
        guard begins else { return }
        do throws(SystemError) {
            try Thread.start("skeleton-draft") { [self] in
                // After any error, the skeleton is built without a draft, which reports a lasting one.
                let content: Content? = try? Thread.aside { [self] in try? write() }
                state.update { ($0.content, $0.hasEnded, $0.waiting) = (content, true, []) }
            }.detach()
        } catch { state.update { $0.hasEnded = true } }
    }

    /// Ends the work, and returns what is on the disk. Nil if that is nothing, or unknown.
    func stop() -> Content? {
        state.update { $0.isStopped = true }
        return state.wait { state -> Content?? in state.isBegun && !state.hasEnded ? nil : .some(state.content) } ?? nil
    }

    private func nextBatch() -> [Entry] {
        let batch: [Entry]? = state.wait { state in
            if state.isStopped { return [] }
            return state.waiting.isEmpty ? nil : Array(state.waiting.prefix(SkeletonWriter.batch))
        }
        state.update { $0.waiting.removeFirst(batch?.count ?? 0) }
        return batch ?? []
    }

    private func write() throws -> Content {
        try Thread.clearUmask()
        try Directory.create(String(path[..<(path.lastIndex(of: "/") ?? path.endIndex)]), mode: 0o700)
        var writer = Writer(root: try SkeletonWriter.makeRoot(path))
        while case let batch = nextBatch(), !batch.isEmpty {
            try mayContinue()
            for entry in batch where writer.content.count < UInt64(Self.maxBytes / Self.bytesPerEntry) {
                try writer.add(entry.path, entry.stub)
            }
        }
        return writer.content
    }

    /// It creates only directories and regular files, so no name can lead out of the root.
    private struct Writer {
        let root: File
        var content = Content()
        private var links: Set<[ArraySlice<UInt8>]> = []
        /// The directory of the last file. Most files follow others of their directory.
        private var last: (names: [ArraySlice<UInt8>], file: File, position: Int)?

        init(root: File) { self.root = root }

        mutating func add(_ path: [UInt8], _ stub: Stub?) throws(SystemError) {
            var names: [ArraySlice<UInt8>] = path.split(separator: UInt8(ascii: "/")).filter { $0 != [0x2E] }
            guard names.count <= 32, names.allSatisfy(Self.isValid) else { return }
            guard let stub else { return _ = links.insert(names) }
            guard let name: [UInt8] = names.popLast().map(Array.init), stub.isSimple,
                let (parent, position) = try directory(names), content.directories[position][name] == nil
            else { return }
            try SkeletonWriter.create(stub, as: Self.entryName(name), in: parent)
            content.directories[position][name] = .file(stub)
            content.count += 1
        }

        private static func isValid(_ name: ArraySlice<UInt8>) -> Bool {
            name.count <= 255 && name != [0x2E, 0x2E] && !name.contains(0) && !name.starts(with: ".wh.".utf8)
        }

        private static func entryName(_ name: [UInt8]) -> EntryName { name.map { CChar(bitPattern: $0) } + [0] }

        /// Creates the directory if necessary. Nil if the path leads through something else.
        private mutating func directory(_ names: [ArraySlice<UInt8>]) throws(SystemError) -> (File, Int)? {
            if let last, last.names == names { return (last.file, last.position) }
            if names.indices.contains(where: { links.contains(Array(names[...$0])) }) { return nil }
            var (file, position): (File, Int) = (root, 0)
            var reached: Int = 0
            while reached < names.count, let item: Item = content.directories[position][Array(names[reached])] {
                guard case .directory(let next) = item else { return nil }
                (position, reached) = (next, reached + 1)
            }
            if reached > 0 {
                let known = Array(names[..<reached].joined(separator: "/".utf8))
                guard known.count < 4096 else { return nil }
                file = try File(beneath: root, path: known, flags: O_RDONLY | O_DIRECTORY)
            }
            for name in names[reached...].map(Array.init) {
                let parent: File = file
                try retrying("mkdirat") { mkdirat(parent.descriptor, Self.entryName(name), 0o755) }
                content.directories[position][name] = .directory(content.directories.count)
                position = content.directories.count
                content.directories.append([:])
                content.count += 1
                file = try parent.openEntry(Self.entryName(name), flags: O_RDONLY | O_DIRECTORY)
            }
            last = (names, file, position)
            return (file, position)
        }
    }
}

extension SkeletonDraft.Stub {
    fileprivate var isSimple: Bool {
        attributes.xattrs.isEmpty && attributes.permissions <= 0o777 && attributes.uid != .max && attributes.gid != .max
    }

    /// Nil unless the node is such a file, apart from its extended attributes.
    init?(_ node: BootstrapTree.Node) {
        guard node.type == .regular, node.links == 1 else { return nil }
        size = node.size
        attributes = FileTree.Attributes(
            permissions: node.permissions, uid: node.uid, gid: node.gid, seconds: node.seconds,
            nanoseconds: node.nanoseconds)
    }
}
