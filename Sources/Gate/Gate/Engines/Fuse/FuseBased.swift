import ChunkCore
import Glibc
import ImageFormat
import LinuxSystem
import ReadInterception
import Synchronization

/// An engine whose reads arrive through FUSE. These engines differ only in how they mount an image. Each serves the
/// mounts of all others, since a worker may be started with another engine than its predecessor.
protocol FuseBased: Engine {
    init(server: FuseServer)
    var server: FuseServer { get }
}

/// The file systems in user space that all FUSE engines share.
struct FuseServer {
    let files: DeviceFiles
    let trees: ImageTrees
    let layers: LayerTrees
    let router: ReadRouter
    let requests: RequestLoop
    let shards: [Shard]
    var erofs: ErofsMounter
    let log: GateLog
    /// The files of the machine's loop devices when this process began. Some may belong to another chunkgate.
    let earlierLoopFiles: Set<String>
    /// The device files that this process has given to a loop device. Looking for any other would read all devices in vain.
    let loopFiles: Monitor<Set<String>> = Monitor([])

    init(_ context: EngineContext) throws(SystemError) {
        let slots: RequestSlots = RequestSlots(context.journal)
        if let requests = context.kept[KeptName.requests], let root = context.kept[KeptName.requestsRoot] {
            files = DeviceFiles(adopting: requests, root: root, slots: slots)
        } else {
            do throws(SystemError) { files = try DeviceFiles(slots: slots) } catch {
                throw SystemError(
                    error.errno, error.call,
                    "\(error.subject): FUSE is needed without fanotify events (Linux 6.14) or systemd's descriptor store"
                )
            }
        }
        if context.kernel.hasUnsafeFileMounts { files.noteUnsafeShortReads() }
        let devices = tolerating("cannot list the loop devices") { try LoopDevice.all() }
        if devices == nil { files.noteLoopDevices() }
        earlierLoopFiles = Set(devices?.map(\.backing) ?? [])
        log = context.log
        erofs = ErofsMounter(context)
        shards = context.makeShards(context.options.shards)
        router = ReadRouter(counters: context.counters)
        requests = RequestLoop(files, router: router)
        let directory = StoreDirectory(root: context.options.stateDirectory + "/gate")
        let handles = HandleLookups(layers: directory.views + "/layers")
        trees = ImageTrees(router: router, slots: slots, handles: handles, supervisor: context.supervisor, log: log)
        layers = LayerTrees(trees, router: router, directory: directory)
    }
}

extension FuseBased {
    static var needsMarks: Bool { false }
    var name: String { "fuse" }
    var blocksMounts: Bool { true }
    var shards: [Shard] { server.shards }
    var spreadForm: SpreadImage.Form? { KernelTest.hasErofs() ? server.erofs.spreadForm : nil }
    var loops: [any ReaderLoop] { [server.requests, server.trees] }

    init(_ context: EngineContext) throws(SystemError) { self.init(server: try FuseServer(context)) }

    func keep(_ supervisor: SupervisorClient) throws(SystemError) {
        try supervisor.store(KeptName.requestsRoot, server.files.root)
        try supervisor.store(KeptName.requests, server.files.channel.requests)
    }

    // MARK: Blobs

    func serve(_ open: OpenBlob) {
        let blob: Blob = open.blob
        // Mounts of an earlier process.
        if server.earlierLoopFiles.contains("/" + blob.deviceName) { server.files.noteLoopDevices() }
        open.shard.serve(open)
        server.router.blobs.withLock { $0[blob.inode.inode] = open }
        server.files.serve(
            blob.deviceName, inode: blob.inode.inode, size: Blob.backingSize(blob.boundaries.rawSize), data: blob.reader
        )
    }

    func forget(_ open: OpenBlob) {
        server.router.blobs.withLock { $0[open.blob.inode.inode] = nil }
        server.files.forget(inode: open.blob.inode.inode)
        server.loopFiles.withLock { _ = $0.remove(open.blob.deviceName) }
        open.shard.forget(open)
    }

    // No mount reads the backing file of an incomplete blob, so it needs no mark.
    func mark(_ data: File, in shard: Shard) {}
    func unmark(_ data: File, in shard: Shard) {}

    func intercept(_ blob: Blob) throws(SystemError) {
        // The kernel has another name for a file that was moved or deleted.
        try move(blob, from: [blob.path, try blob.reader.path()], toItself: false)
    }

    func bypass(_ blob: Blob) throws(SystemError) {
        let name: String = blob.deviceName
        guard server.loopFiles.withLock({ $0.contains(name) }) || server.earlierLoopFiles.contains("/" + name) else {
            return
        }
        try move(blob, from: ["/" + name], toItself: true)
    }

    private func noteLoopDevices(on blobs: [Blob]) {
        server.files.noteLoopDevices()
        server.loopFiles.withLock { $0.formUnion(blobs.map(\.deviceName)) }
    }

    /// Gives loop devices the files of this process, in place of those that went with an earlier one.
    func renew(_ blob: Blob) throws(SystemError) {
        try move(blob, from: ["/" + blob.deviceName], toItself: blob.isFullyCached)
    }

    /// Gives the loop devices on the files `old` the blob's own file, or its device file.
    private func move(_ blob: Blob, from old: [String], toItself: Bool) throws(SystemError) {
        // The blob's file is opened by its descriptor, since another file may have its name by now.
        let new = toItself ? "/proc/self/fd/\(blob.reader.descriptor)" : server.files.path(blob.deviceName)
        for (number, path) in try LoopDevice.all() where old.contains(path) {
            if !toItself { noteLoopDevices(on: [blob]) }
            try Thread.aside { () throws(SystemError) in
                let file = try File(path: new, flags: O_RDONLY)
                // The kernel releases the devices of an unmounted layer a moment later, so one may have gone by now.
                do throws(SystemError) { try LoopDevice.change(number, to: file) } catch {
                    if error.errno != ENXIO { throw error }
                }
            }
        }
    }

    // MARK: Mounts

    /// Complete blobs get device files as well: reads can be held back only there when damage is found.
    func mountOnDeviceFiles(_ image: StoredImage) throws(SystemError) {
        try server.erofs.mount(image, files: image.blobs.map { server.files.path($0.deviceName) }, for: self)
    }

    /// Loop devices can read the blobs themselves, and be given device files when damage is found. So no complete image
    /// needs this process. If they fail, a complete image is mounted on device files, and `fallback` decides otherwise.
    func mountOnLoopDevices(
        _ image: StoredImage, fallback: (ErofsMounter.LoopFailure) throws(SystemError) -> Void
    ) throws(SystemError) {
        let paths: [String] = image.blobs.map { $0.isFullyCached ? $0.path : server.files.path($0.deviceName) }
        let isComplete: Bool = paths == image.blobs.map(\.path)
        if !isComplete { noteLoopDevices(on: image.blobs) }
        do throws(ErofsMounter.LoopFailure) { try server.erofs.mount(image, loopsOn: paths) } catch {
            if !isComplete
                || tolerating("cannot mount on device files", expecting: [ENOTBLK], { try mountOnDeviceFiles(image) })
                    == nil
            {
                try fallback(error)
            }
            server.log.log(
                .warning, "an image is read through chunkgate: no loop devices were available",
                ["image": "\(image.digest)", "error": "\(error.cause)"])
        }
    }

    /// Mounts a model that has too many files for loop devices.
    func mountWithoutLoopDevices(_ image: StoredImage, _ tree: TreeSource) throws(SystemError) {
        do throws(SystemError) { return try mountOnDeviceFiles(image) } catch  where error.errno == ENOTBLK {}
        try mountTree(image, tree)
    }

    func mountTree(_ image: StoredImage, _ tree: TreeSource) throws(SystemError) {
        let (read, readAhead) = (try tree(), server.erofs.readAheadKiB)
        if try server.layers.mount(image, tree: read, readAheadKiB: readAhead) { return }
        try server.trees.mount(image, tree: read, readAheadKiB: readAhead)
    }

    func adopt(_ kept: [String: File], blobs: BlobTable, records: ImageRecords) {
        server.trees.adopt(kept, blobs: blobs, records: records)
        server.layers.detachDeadRoot()
    }

    func hasFileSystem(of image: Digest) -> Bool {
        server.layers.dropIfUnused(image)
        return server.trees.isAlive(image)
    }

    func sharesFileSystem(_ layer: Digest) -> Bool { server.trees.shared?.has(layer) == true }

    func isIndependent(_ image: StoredImage, mounts: [MountEntry]) -> Bool {
        guard mounts.contains(where: \.isOnLoopDevice),
            let loops = tolerating("cannot list the loop devices", { try LoopDevice.all() })
        else { return false }
        let names = image.blobs.map(\.deviceName)
        return !loops.contains { loop in names.contains { loop.backing == "/" + $0 } }
    }

    func hasLost(_ image: Digest, mounts: [MountEntry], isFresh: Bool) -> Bool {
        // A tree has another connection, and lives if it was taken over.
        if mounts.contains(where: { $0.type == MountEntry.treeType }) { return !server.trees.serves(image) }
        // Only loop devices can be given the device files of a new connection.
        return isFresh && !mounts.contains(where: \.isOnLoopDevice)
    }
}

extension Blob {
    /// The name of the blob's device file. No other blob on this machine has it.
    var deviceName: String { "chunkd-\(inode.device)-\(inode.inode)" }
}
