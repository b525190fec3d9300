import ChunkCore
import Glibc
import ImageFormat
import LinuxSystem
import ReadInterception

/// EROFS reads the backing files themselves, and their marks raise pre-content events (Linux 6.14).
struct FanotifyEngine: Engine {
    static let needsMarks: Bool = true
    let name: String = "fanotify"
    let way: GateProtocol.ReadWay = .events
    let blocksMounts: Bool = false
    let shards: [Shard]
    let loops: [any ReaderLoop]
    /// One group per shard. It has the marks of the shard's blobs.
    private let groups: [Group]
    private let erofs: ErofsMounter
    private let directory: StoreDirectory

    init(_ context: EngineContext) throws(SystemError) {
        var groups: [Group] = []
        while let file = context.kept[KeptName.group(groups.count)] { groups.append(Group(adopting: file)) }
        // A running node keeps its number of groups, since the marks belong to them.
        if groups.isEmpty { groups = try (0..<context.options.shards).map { _ throws(SystemError) in try Group() } }
        self.groups = groups
        shards = context.makeShards(groups.count)
        loops = zip(shards, groups).map { EventLoop($0, $1, journal: context.journal, counters: context.counters) }
        erofs = ErofsMounter(context)
        directory = StoreDirectory(root: context.options.stateDirectory + "/gate")
    }

    func keep(_ supervisor: SupervisorClient) throws(SystemError) {
        for (number, group) in groups.enumerated().reversed() {
            try supervisor.store(KeptName.group(number), group.file)
        }
    }

    func serve(_ open: OpenBlob) { open.shard.serve(open) }
    func forget(_ open: OpenBlob) { open.shard.forget(open) }
    func mark(_ data: File, in shard: Shard) throws(SystemError) { try groups[shard.number].mark(data) }
    func unmark(_ data: File, in shard: Shard) throws(SystemError) { try groups[shard.number].unmark(data) }
    func intercept(_ blob: Blob) throws(SystemError) { try mark(blob.data, in: shard(for: blob.inode)) }
    func bypass(_ blob: Blob) throws(SystemError) { try unmark(blob.data, in: shard(for: blob.inode)) }

    var spreadForm: SpreadImage.Form? { erofs.spreadForm }

    func mount(_ image: StoredImage, tree: TreeSource) throws(SystemError) {
        // Such a kernel has this engine only as long as mounts of an earlier gate need their marks.
        if !erofs.kernel.allowsFileMounts, image.fitsLoopDevices { return try mountOnLoopDevices(image) }
        if image.isReadDirectly {
            do throws(SystemError) { return try mountOnLoopDevices(image) } catch {
                erofs.log.log(
                    .warning, "model mounted without O_DIRECT support: it needs loop devices and overlayfs",
                    ["image": "\(image.digest)", "error": "\(error)"])
            }
        }
        try erofs.mount(image, files: image.blobs.map(\.path), for: self)
    }

    private func mountOnLoopDevices(_ image: StoredImage) throws(SystemError) {
        let blobs: [OpenBlob] = try image.blobs.map { blob throws(SystemError) in
            guard let open: OpenBlob = shard(for: blob.inode)[blob.inode] else {
                throw SystemError(ENOENT, "find blob", blob.path)
            }
            return open
        }
        let files: GuardedFiles = try GuardedFiles(blobs, in: directory)
        defer { withExtendedLifetime(files) {} }
        // Direct reads are safe only for synced data (docs/internals/kernel.md, law 28).
        let isDirect: Bool = image.blobs.allSatisfy(\.isFullyCached)
        do throws(ErofsMounter.LoopFailure) { try erofs.mount(image, loopsOn: files.paths, isDirect: isDirect) } catch {
            throw error.cause
        }
    }

    // Mounts depend on no process. They need only their marks, which `GateCore.recover` restores.
    func renew(_ blob: Blob) {}
    func adopt(_ kept: [String: File], blobs: BlobTable, records: ImageRecords) {}
    func hasFileSystem(of image: Digest) -> Bool { false }
    func isIndependent(_ image: StoredImage, mounts: [MountEntry]) -> Bool { true }
    func hasLost(_ image: Digest, mounts: [MountEntry], isFresh: Bool) -> Bool { false }
}
