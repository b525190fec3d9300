import ChunkCore
import Glibc
import ImageFormat
import LinuxSystem
import ReadInterception
import Synchronization

/// The file systems that this process serves, since the kernel has no EROFS. Each has its own threads.
final class ImageTrees: ReaderLoop {
    let handles: HandleLookups
    private let router: ReadRouter
    private let slots: RequestSlots
    private let supervisor: SupervisorClient
    private let log: GateLog

    private struct Served {
        let tree: ImageTree
        let threads: [LoopThread]
    }
    private struct Table {
        var served: [Int: Served] = [:]
        var hasStarted = false
        /// The highest number so far. None is used again: requests of a file system that is gone may still be in the
        /// journal.
        var last = 0
    }
    private let table = Mutex(Table())

    /// The threads of `LayerTrees`. They wait for the disk, so their number does not depend on the CPUs.
    private static let sharedThreads: Int = 16

    init(router: ReadRouter, slots: RequestSlots, handles: HandleLookups, supervisor: SupervisorClient, log: GateLog) {
        self.handles = handles
        (self.router, self.slots, self.supervisor, self.log) = (router, slots, supervisor, log)
    }

    // MARK: Mounts

    /// Gives an image a file system of its own.
    func mount(_ image: StoredImage, tree: BootstrapTree, readAheadKiB: Int) throws(SystemError) {
        _ = try open(source: image.sourcePath, at: image.mountPath, readAheadKiB: readAheadKiB) {
            new throws(SystemError) in try add(TreeContent(image, tree, slot: 0), of: image, to: new)
        }
    }

    func open(
        source: String, at target: String, readAheadKiB: Int, fill: (ImageTree) throws(SystemError) -> Void
    ) throws(SystemError) -> ImageTree {
        let (requests, mount) = try ImageTree.make(source: source)
        let number = table.withLock { table in
            table.last += 1
            return table.last
        }
        let tree = ImageTree(FuseChannel(requests, number: number, slots: slots), handles: handles)
        // The first request is answered before others get the descriptor. Refused, it would end the file system.
        let buffer = UnsafeMutableRawBufferPointer.allocate(byteCount: FuseChannel.bufferSize, alignment: 16)
        defer { buffer.deallocate() }
        _ = try tree.next(into: buffer)
        try fill(tree)
        let served = register(tree)
        do throws(SystemError) {
            if hasStarted { try start(number, served) }
            // The supervisor counts on the file system once it has the requests.
            try supervisor.store(KeptName.tree(number), requests)
            try Mount.place(mount, at: target)
        } catch {
            forget(number)
            throw error
        }
        let mounts: [MountEntry]? = tolerating("cannot read the mount table") { try MountEntry.all() }
        let device = mounts?.last { $0.mountPoint == target }?.device ?? ""
        // With a read-only /sys, reads are slower but their bytes are right.
        tolerating("read-ahead not set", expecting: [EROFS]) {
            try File(path: "/sys/class/bdi/\(device)/read_ahead_kb", flags: O_WRONLY)
                .writeAll(Array("\(readAheadKiB)\n".utf8), at: 0)
        }
        return tree
    }

    func add(_ content: TreeContent, of image: StoredImage, to tree: ImageTree) throws(SystemError) {
        // It only names the image and its numbering. An open file would keep the image in use until systemd has closed
        // its copy.
        try supervisor.store(Self.keptName(content, in: tree), try File(naming: image.sourcePath))
        tree[content.slot] = content
    }

    func remove(_ content: TreeContent, from tree: ImageTree) {
        tree[content.slot] = nil
        drop(Self.keptName(content, in: tree))
    }

    private static func keptName(_ content: TreeContent, in tree: ImageTree) -> String {
        let number = tree.channel.number
        return content.slot == 0 ? KeptName.treeBootstrap(number) : "\(KeptName.tree(number)).\(content.slot)"
    }

    /// Takes over the file systems of an earlier process. What cannot be served ends, so that its readers fail and do
    /// not wait.
    func adopt(_ kept: [String: File], blobs: BlobTable, records: ImageRecords) {
        let names = kept.keys.filter(KeptName.isTree).sorted()
        var needed: Set<String> = []
        for (name, requests) in kept {
            guard let number = KeptName.number(ofTree: name) else { continue }
            table.withLock { $0.last = max($0.last, number) }
            if FuseChannel.hasEnded(requests) { continue }
            let tree = ImageTree(FuseChannel(requests, number: number, slots: slots), handles: handles)
            let prefix = name + "."
            for part in names where part.hasPrefix(prefix) {
                let slot = UInt64(part.dropFirst(prefix.count)) ?? 0
                do {
                    tree[slot] = try Self.content(of: kept[part], slot: slot, blobs: blobs, records: records)
                    needed.formUnion([name, part])
                } catch { log.log(.error, "a mounted image cannot be served: its reads fail", ["error": "\(error)"]) }
            }
            if needed.contains(name) { _ = register(tree) }
        }
        // A predecessor may also have ended in the middle of a mount, or of an end.
        for name in names where !needed.contains(name) { drop(name) }
    }

    private static func content(
        of source: File?, slot: UInt64, blobs: BlobTable, records: ImageRecords
    ) throws -> TreeContent {
        let path = try source?.path() ?? ""
        guard let source, let digest = Digest(hex: path.split(separator: "/").dropLast().last ?? "") else {
            throw SystemError(ENOENT, "find the image", path)
        }
        var image = try blobs.load(digest)
        image.isSpread = SpreadFile.isNamed(by: path)
        var bytes: [UInt8] = []
        try records.withBootstrap(of: image) { bytes = Array($0) }
        let tree = try image.tree(of: bytes)
        // The file may have been replaced since, so its path would not do.
        if image.isSpread, let span = SpreadFile.span(at: "/proc/thread-self/fd/\(source.descriptor)") {
            image.numbers = try bytes.withUnsafeBytes { try SpreadImage.numbers(of: $0, after: span.start) }
        }
        return TreeContent(image, tree, slot: slot)
    }

    private func register(_ tree: ImageTree) -> Served {
        let (number, count) = (tree.channel.number, tree[0] == nil ? Self.sharedThreads : 1)
        let served = Served(tree: tree, threads: (0..<count).map { _ in LoopThread("tree-\(number)") })
        table.withLock { $0.served[number] = served }
        return served
    }

    var isEmpty: Bool { table.withLock { $0.served.isEmpty } }
    var hasStarted: Bool { table.withLock { $0.hasStarted } }

    /// The file system of `LayerTrees`, if it lives.
    var shared: ImageTree? {
        table.withLock { $0.served.values.first { $0.tree[0] == nil && !$0.tree.channel.hasEnded }?.tree }
    }

    func serves(_ image: Digest) -> Bool { table.withLock { $0.served.values.contains { $0.tree.has(image) } } }

    /// Whether the kernel has a file system of the image. The kernel is asked, since its thread notices an end later.
    func isAlive(_ image: Digest) -> Bool {
        table.withLock { $0.served.values.contains { $0.tree.has(image) && !$0.tree.channel.hasEnded } }
    }

    /// Returns the images that the file system had.
    @discardableResult
    func forget(_ number: Int) -> [TreeContent] {
        guard let served = table.withLock({ $0.served.removeValue(forKey: number) }) else { return [] }
        for thread in served.threads { _ = thread.stop() }
        let contents = served.tree.contents
        for name in [KeptName.tree(number)] + contents.map({ Self.keptName($0, in: served.tree) }) { drop(name) }
        return contents
    }

    private func drop(_ name: String) {
        do throws(SystemError) { try supervisor.drop(name) } catch {
            log.log(.warning, "the supervisor holds a file system that no longer exists", ["error": "\(error)"])
        }
    }

    // MARK: Requests

    func start(log: GateLog) throws(SystemError) {
        try handles.start()
        let served = table.withLock { table in
            table.hasStarted = true
            return table.served
        }
        for (number, served) in served { try start(number, served) }
    }

    private func start(_ number: Int, _ served: Served) throws(SystemError) {
        for thread in served.threads {
            try thread.start(bufferSize: FuseChannel.bufferSize) { [self, tree = served.tree] buffer in
                do throws(SystemError) {
                    if let read = try tree.next(into: buffer) { router.route(read, of: tree) }
                } catch  where AbortedConnection.isEnd(error) {
                    // The last mount and the last open file are gone, or the connection was aborted under them.
                    if forget(number).contains(where: hasDeadMount) { AbortedConnection.replaceWorker(log: log) }
                } catch {
                    router.counters.add(.denied)
                    let image = tree[0].map { "\($0.image)" } ?? "layers"
                    log.log(.error, "a request for a file failed", ["image": image, "error": "\(error)"])
                }
            }
        }
    }

    private func hasDeadMount(_ content: TreeContent) -> Bool {
        // After an ordinary unmount, a plain directory is there or nothing, and the mount table need not be read.
        if !Mount.isMountPoint(content.mountPath), Self.isPlainOrGone(content.mountPath) { return false }
        let isMounted = tolerating("cannot read the mount table") { try MountEntry.all() }?.contains {
            $0.mountPoint == content.mountPath && $0.type == MountEntry.treeType
        }
        return isMounted == true && !serves(content.image)
    }

    private static func isPlainOrGone(_ path: String) -> Bool {
        do throws(SystemError) { _ = try FileIdentity(path: path) } catch { return error.errno == ENOENT }
        return true
    }

    func stop() -> Bool { table.withLock { $0.served.values.flatMap(\.threads).reduce(true) { $1.stop() && $0 } } }

    func takeOver(_ leftovers: JournalLeftovers) {
        let numbers = leftovers.pending.map(\.shard)
        let known = table.withLock { table in
            table.last = max(table.last, numbers.max() ?? 0)
            return Set(table.served.keys)
        }
        // Requests to file systems that are gone.
        for request in leftovers.pending where request.shard != 0 && !known.contains(request.shard) {
            slots.journal.clear(request.descriptor)
        }
        for served in table.withLock({ $0.served.values.map(\.tree) }) {
            for read in served.takeOver(leftovers) { router.route(read, of: served) }
        }
    }
}
