import ChunkCore
import ImageFormat
import LinuxSystem
import ReadInterception

/// Gives the tree of a verified bootstrap. Only mounts without EROFS call it.
typealias TreeSource = () throws(SystemError) -> BootstrapTree

/// How the kernel makes readers wait for this process, and how images are mounted so that it does. To add an engine,
/// implement this protocol or `FuseBased`, and register the type in `EngineChoice`.
protocol Engine: Sendable {
    /// Whether mounts read the backing files themselves, and get zeros for absent data unless the file has a mark.
    static var needsMarks: Bool { get }
    /// Adopts the descriptors of an earlier worker, or opens new ones.
    init(_ context: EngineContext) throws(SystemError)
    /// Hands the descriptors to the supervisor, which relies on them from the last one on: it has all or none.
    func keep(_ supervisor: SupervisorClient) throws(SystemError)

    /// The kernel interface, for the log.
    var name: String { get }
    /// The slowest path that reads take, as reported to chunkd.
    var way: GateProtocol.ReadWay { get }
    var shards: [Shard] { get }
    var loops: [any ReaderLoop] { get }

    /// Routes reads of a blob to its shard, until `forget`.
    func serve(_ open: OpenBlob)
    func forget(_ open: OpenBlob)
    /// Guards a backing file. This must precede any mount that opens it (docs/internals/kernel.md, law 1).
    func mark(_ data: File, in shard: Shard) throws(SystemError)
    func unmark(_ data: File, in shard: Shard) throws(SystemError)
    /// Makes reads of live mounts come to this process.
    func intercept(_ blob: Blob) throws(SystemError)
    /// Lets reads of live mounts go straight to the backing file, where that is possible.
    func bypass(_ blob: Blob) throws(SystemError)
    /// Reconnects live mounts to a blob after all earlier processes were killed.
    func renew(_ blob: Blob) throws(SystemError)

    /// Whether mounting, unmounting and inspecting a mount may wait for answers of this process (law 24).
    var blocksMounts: Bool { get }
    /// The form in which it mounts an image for containers; nil if it needs no EROFS image for that.
    var spreadForm: SpreadImage.Form? { get }
    /// Mounts an image at its `mountPath`.
    func mount(_ image: StoredImage, tree: TreeSource) throws(SystemError)
    /// Takes over the file systems that an earlier worker served itself, without EROFS.
    func adopt(_ kept: [String: File], blobs: BlobTable, records: ImageRecords)
    /// Whether the kernel has such a file system of the image.
    func hasFileSystem(of image: Digest) -> Bool
    /// Whether a layer is a directory of the one file system that this process serves for all layers.
    func sharesFileSystem(_ layer: Digest) -> Bool
    /// Whether a complete image can be read when this process is gone. `mounts` are those at its `mountPath`.
    func isIndependent(_ image: StoredImage, mounts: [MountEntry]) -> Bool
    /// Whether an image's mount died with an earlier process. `isFresh`: no descriptor was kept.
    func hasLost(_ image: Digest, mounts: [MountEntry], isFresh: Bool) -> Bool
}

extension Engine {
    var needsMarks: Bool { Self.needsMarks }

    func sharesFileSystem(_ layer: Digest) -> Bool { false }

    /// The shard of a file. The inode decides, not Hasher: after a restart the file must have the same group, which has
    /// its mark.
    func shard(for identity: FileIdentity) -> Shard { shards[Int(identity.inode % UInt64(shards.count))] }

    /// Does what may have to wait for reads, as a mount and an unmount do (docs/internals/kernel.md, law 24).
    func aside<Value: Sendable>(_ body: @escaping @Sendable () throws(SystemError) -> Value) throws(SystemError)
        -> Value
    {
        blocksMounts ? try Thread.aside(body) : try body()
    }
}

/// What an engine is made from. An engine must not store it, since `kept` would hold removed blobs on the disk.
struct EngineContext {
    let options: GateOptions
    let kernel: KernelVerdict
    /// The descriptors that the supervisor held for this worker.
    var kept: [String: File]
    let journal: AccessJournal
    let supervisor: SupervisorClient
    let log: GateLog
    let counters: GateCounters = GateCounters()
    let outbox: Outbox = Outbox()

    func makeShards(_ count: Int) -> [Shard] {
        (0..<count).map { Shard(number: $0, counters: counters, outbox: outbox, readAheadKiB: options.readAheadKiB) }
    }
}

/// Takes reads from the kernel and gives them to the shards.
protocol ReaderLoop: Sendable {
    func start(log: GateLog) throws(SystemError)

    /// Makes its threads end before they take another read, since the next working process denies reads that were taken
    /// and not recorded. Returns whether they have ended: call this until they have.
    func stop() -> Bool

    /// Takes over the reads that a predecessor has taken and not answered. Call before `start`.
    func takeOver(_ leftovers: JournalLeftovers)
}
