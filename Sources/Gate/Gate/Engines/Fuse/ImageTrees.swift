import ChunkCore
import Glibc
import ImageFormat
import LinuxSystem
import ReadInterception
import Synchronization

/// The mounted images whose trees this process serves, since the kernel has no EROFS. One thread per image takes its
/// requests.
final class ImageTrees: ReaderLoop {
    private let router: ReadRouter
    private let slots: RequestSlots
    private let supervisor: SupervisorClient
    private let log: GateLog

    private struct Served {
        let tree: ImageTree
        let mountPath: String
        let thread: LoopThread
    }
    private struct Table {
        var served: [Int: Served] = [:]
        var hasStarted = false
        /// The highest number so far. None is used again: requests of a file system that is gone may still be in the
        /// journal.
        var last = 0
    }
    private let table = Mutex(Table())

    init(router: ReadRouter, slots: RequestSlots, supervisor: SupervisorClient, log: GateLog) {
        (self.router, self.slots, self.supervisor, self.log) = (router, slots, supervisor, log)
    }

    // MARK: Mounts

    func mount(_ image: StoredImage, tree: BootstrapTree, readAheadKiB: Int) throws(SystemError) {
        let (requests, mount) = try ImageTree.make(source: image.sourcePath)
        // It only names the image and its numbering. An open file would keep the image in use until systemd has closed
        // its copy.
        let file = try File(naming: image.sourcePath)
        let number = table.withLock { table in
            table.last += 1
            return table.last
        }
        let served = served(number, image, tree, requests: requests)
        // The first request is answered before others get the descriptor. Refused, it would end the file system.
        let buffer = UnsafeMutableRawBufferPointer.allocate(byteCount: FuseChannel.bufferSize, alignment: 16)
        defer { buffer.deallocate() }
        _ = try served.tree.next(into: buffer)
        table.withLock { $0.served[number] = served }
        do throws(SystemError) {
            if table.withLock({ $0.hasStarted }) { try start(number, served) }
            // The supervisor counts on the file system once it has the requests.
            try supervisor.store(KeptName.treeBootstrap(number), file)
            try supervisor.store(KeptName.tree(number), requests)
            try Mount.place(mount, at: image.mountPath)
        } catch {
            forget(number)
            throw error
        }
        let mounts: [MountEntry]? = tolerating("cannot read the mount table") { try MountEntry.all() }
        let device = mounts?.last { $0.mountPoint == image.mountPath }?.device ?? ""
        // With a read-only /sys, reads are slower but their bytes are right.
        tolerating("read-ahead not set", expecting: [EROFS]) {
            try File(path: "/sys/class/bdi/\(device)/read_ahead_kb", flags: O_WRONLY)
                .writeAll(Array("\(readAheadKiB)\n".utf8), at: 0)
        }
    }

    /// Takes over the file systems of an earlier process. One that cannot be served ends, so that its readers fail and do
    /// not wait.
    func adopt(_ kept: [String: File], blobs: BlobTable, records: ImageRecords) {
        let numbers = kept.keys.compactMap { KeptName.number(ofTree: $0) }
        table.withLock { $0.last = max($0.last, numbers.max() ?? 0) }
        for name in kept.keys where KeptName.isTree(name) && KeptName.number(ofTree: name) == nil {
            // A predecessor ended in the middle of a mount, or of an end.
            if !numbers.contains(where: { KeptName.treeBootstrap($0) == name }) { drop(name) }
        }
        for number in numbers {
            do {
                let name = KeptName.tree(number)
                guard let requests = kept[name], let bootstrap = kept[KeptName.treeBootstrap(number)],
                    let digest = Digest(hex: try bootstrap.path().split(separator: "/").dropLast().last ?? "")
                else { throw SystemError(ENOENT, "find the image", name) }
                if FuseChannel.hasEnded(requests) {
                    for name in [name, KeptName.treeBootstrap(number)] { drop(name) }
                    continue
                }
                var image = try blobs.load(digest)
                image.isSpread = SpreadFile.isNamed(by: try bootstrap.path())
                try records.withBootstrap(of: image) { bytes throws(StoreError) in
                    do throws(SystemError) {
                        let served = served(number, image, try image.tree(of: Array(bytes)), requests: requests)
                        table.withLock { $0.served[number] = served }
                    } catch { throw StoreError(error, "serve \(digest)") }
                }
            } catch {
                log.log(.error, "a mounted image cannot be served: its reads fail", ["error": "\(error)"])
                for name in [KeptName.tree(number), KeptName.treeBootstrap(number)] { drop(name) }
            }
        }
    }

    private func served(_ number: Int, _ image: StoredImage, _ tree: BootstrapTree, requests: File) -> Served {
        Served(
            tree: ImageTree(
                image.digest, tree, blobs: image.blobs.map { .init(inode: $0.inode.inode, data: $0.reader) },
                channel: FuseChannel(requests, number: number, slots: slots), isSpread: image.isSpread),
            mountPath: image.mountPath, thread: LoopThread("tree-\(number)"))
    }

    var isEmpty: Bool { table.withLock { $0.served.isEmpty } }

    func serves(_ image: Digest) -> Bool { table.withLock { $0.served.values.contains { $0.tree.image == image } } }

    /// Whether the kernel has a file system of the image. The kernel is asked, since its thread notices an end later.
    func isAlive(_ image: Digest) -> Bool {
        table.withLock { $0.served.values.contains { $0.tree.image == image && !$0.tree.channel.hasEnded } }
    }

    private func forget(_ number: Int) {
        guard let served = table.withLock({ $0.served.removeValue(forKey: number) }) else { return }
        _ = served.thread.stop()
        for name in [KeptName.tree(number), KeptName.treeBootstrap(number)] { drop(name) }
    }

    private func drop(_ name: String) {
        do throws(SystemError) { try supervisor.drop(name) } catch {
            log.log(.warning, "the supervisor holds a file system that no longer exists", ["error": "\(error)"])
        }
    }

    // MARK: Requests

    func start(log: GateLog) throws(SystemError) {
        let served = table.withLock { table in
            table.hasStarted = true
            return table.served
        }
        for (number, served) in served { try start(number, served) }
    }

    private func start(_ number: Int, _ served: Served) throws(SystemError) {
        let (tree, mountPath) = (served.tree, served.mountPath)
        try served.thread.start(bufferSize: FuseChannel.bufferSize) { [self] buffer in
            do throws(SystemError) {
                if let read = try tree.next(into: buffer) { router.settle(read, of: tree) }
            } catch  where AbortedConnection.isEnd(error) {
                // The last mount and the last open file are gone, or the connection was aborted under them.
                forget(number)
                // After an ordinary unmount, a plain directory is there or nothing, and the mount table need not be read.
                if !Mount.isMountPoint(mountPath), Self.isPlainOrGone(mountPath) { return }
                let isMounted = tolerating("cannot read the mount table") { try MountEntry.all() }?.contains {
                    $0.mountPoint == mountPath && $0.type == MountEntry.treeType
                }
                if isMounted == true, !serves(tree.image) { AbortedConnection.replaceWorker(log: log) }
            } catch {
                router.counters.add(.denied)
                log.log(.error, "a request for a file failed", ["image": "\(tree.image)", "error": "\(error)"])
            }
        }
    }

    private static func isPlainOrGone(_ path: String) -> Bool {
        do throws(SystemError) { _ = try FileIdentity(path: path) } catch { return error.errno == ENOENT }
        return true
    }

    func stop() -> Bool { table.withLock { $0.served.values.reduce(true) { $1.thread.stop() && $0 } } }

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
            for read in served.takeOver(leftovers) { router.settle(read, of: served) }
        }
    }
}
