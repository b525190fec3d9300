import ChunkCore
import Glibc
import LinuxSystem
import ReadInterception
import Synchronization

/// The parts of the working process, put together.
///
/// The threads that read events never write, hash or use a socket, and the thread that denies overdue reads never
/// touches a file (docs/internals/kernel.md, law 10).
final class GateCore: Sendable {
    let options: GateOptions
    let log: GateLog
    let counters: GateCounters
    let outbox: Outbox
    let engine: any Engine
    let blobs: BlobTable
    let fills: FillPool
    let images: ImageAdmin
    let snapshots: SnapshotDirectories
    let snapshotLayers: SnapshotLayers
    let migrations: GateMigrations
    let containerImages: SnapshotRequestHandler
    let layers: LayerAdmin
    let ports: KeptPorts
    /// Opens, mounts, unmounts, verifies and removes images, for chunkd and for chunksnap.
    let admin = WorkerPool("admin", threads: 1...1, capacity: 256)
    /// Runs `findReads`, so that no mount is queued behind it.
    let searches = WorkerPool("searches", threads: 1...1, capacity: 256)
    let store: Store
    let epoch: UInt64
    let deadlines: DeadlineWatch
    let syncer: Syncer
    private let trimmer: CacheTrimmer
    private let kernel: KernelVerdict
    private let supervisorErrors: SupervisorErrors

    /// Milliseconds before each removal of leftovers: ten minutes. An image that a power cut tore comes again
    /// with its next container, and can then use the chunks that are still here.
    private static let leftoverDelay = 600_000
    /// Milliseconds between two rounds of the upkeep of containers' layers.
    private static let upkeepInterval: Int = 5000

    init(_ context: EngineContext, engine: any Engine, fresh: Bool) throws {
        (options, log, counters, outbox) = (context.options, context.log, context.counters, context.outbox)
        self.engine = engine
        let supervisor: SupervisorClient = context.supervisor
        supervisorErrors = SupervisorErrors(file: try supervisor.get(SupervisorErrors.name))
        // The core gets no listener. A listener that is replaced must not stay open, or chunkd would wait in its queue.
        let kept: [String: File] = context.kept.filter {
            !KeptName.ofStart.contains($0.key) && !KeptName.isTree($0.key)
        }
        let root = options.stateDirectory + "/gate"
        store = try Store(
            root: root, kept: kept, authorities: options.indexers, needsMarks: engine.needsMarks,
            hasTree: engine.hasFileSystem
        ) { name, file throws(SystemError) in try supervisor.store(name, file) }
        kernel = context.kernel
        epoch = Epoch.current(root: root) + (fresh ? 1 : 0)
        deadlines = DeadlineWatch(
            ReaderDeadline(
                connectedMilliseconds: options.deadlineMilliseconds,
                unavailableMilliseconds: options.agentAwayDeadlineMilliseconds),
            kept: KeptExtension(kept: kept[KeptExtension.name], supervisor: supervisor), shards: engine.shards, log: log
        )
        trimmer = CacheTrimmer(keepsMarks: engine.needsMarks)
        blobs = BlobTable(engine: engine, images: store.images, counters: counters, trimmer: trimmer)
        syncer = Syncer(blobs: blobs, counters: counters, outbox: outbox, log: log)
        fills = FillPool(blobs: blobs, counters: counters, syncer: syncer, hashing: options.hashing, log: log)
        images = ImageAdmin(store: store, blobs: blobs, engine: engine, syncer: syncer, context)
        snapshots = SnapshotDirectories(store: store, counters: counters, log: log, engine: engine)
        ports = KeptPorts(supervisor: supervisor)
        layers = LayerAdmin(
            images: images, syncer: syncer, hashing: options.hashing, counters: counters, outbox: outbox, log: log)
        snapshotLayers = SnapshotLayers(images: images, log: log)
        migrations = GateMigrations(store.directory, trash: snapshots.trash, log: log)
        containerImages = SnapshotRequestHandler(
            images: images, layers: snapshotLayers, outbox: outbox, log: log)
    }

    /// Starts every thread. From then on events are answered.
    func start(isFresh: Bool, listener: PacketSocket, allowed: Set<UInt32>) throws(SystemError) {
        try outbox.start()
        try syncer.start()
        try trimmer.start(blobs: blobs, syncer: syncer)
        try fills.start()
        try snapshots.start()
        try admin.start()
        try images.builds.start()
        try images.cleanups.start()
        try images.reservations.start()
        try images.syncs.start()
        try searches.start()
        try layers.start()
        for loop in engine.loops { try loop.start(log: log) }
        try deadlines.start()
        if !engine.needsMarks { try KilledReaders.watch(engine.shards) }
        try Thread.start("leftovers") { [images] in
            let never = Monitor(())
            while true {
                _ = never.wait(until: Monotonic.now.adding(milliseconds: Self.leftoverDelay)) { _ -> Bool? in nil }
                images.removeLeftovers()
            }
        }
        // Device files can be opened now, and no request can come yet.
        images.turn.withLock { _ in
            images.mounts.revive(isFresh: isFresh)
            snapshotLayers.load()
        }
        try migrations.start()
        try Thread.start("upkeep") { [self] in
            let never = Monitor(())
            while true {
                _ = never.wait(until: Monotonic.now.adding(milliseconds: Self.upkeepInterval)) { _ -> Bool? in nil }
                snapshots.mapped.removeExpired()
                snapshotLayers.maintain()
                migrations.maintain()
                Heap.trim()
            }
        }
        try AgentServer(listener: listener, allowed: allowed, gate: self).start()
    }

    // MARK: Inspection

    /// Counters and gauges for `stat`.
    func statistics() -> [GateProtocol.Counter: UInt64] {
        var out = counters.all
        let blocked: [(count: Int, oldest: Monotonic?)] = engine.shards.map(\.blocked)
        let oldest: Monotonic? = blocked.compactMap(\.oldest).min()
        out[.blockedReaders] = UInt64(blocked.reduce(0) { $0 + $1.count })
        out[.oldestBlockedMilliseconds] = UInt64(oldest.map { Monotonic.now.milliseconds(since: $0) } ?? 0)
        out[.taintedImages] = UInt64(images.taints.count())
        out[.lostMounts] = images.mounts.lost.count
        out[.deviceFiles] = engine.way.rawValue
        out[.engineReason] = EngineChoice.reason(needsMarks: engine.needsMarks, options, kernel).rawValue
        out[.kernelDefect] = kernel.defect?.rawValue ?? 0
        out[.indexerAuthorities] = UInt64(layers.authorityCount)
        out[.toleratedErrors] = ToleratedErrors.count + supervisorErrors.count
        out[.snapshotTrash] = UInt64(snapshots.waitingForDeletion)
        out[.residentBytes] = blobs.all.reduce(0) { $0 + $1.blob.residentBytes }
        out[.reservedBytes] = images.reservations.unwrittenBytes
        return out
    }

    /// The process of a thread, since device files name the thread that reads.
    private static func process(of thread: Int32) -> Int32 {
        if thread == 0 { return 0 }
        let status = String(decoding: (try? readProcFile("/proc/\(thread)/status")) ?? [], as: UTF8.self)
        let line = status.split(separator: "\n").first { $0.hasPrefix("Tgid:") }
        return line.flatMap { Int32($0.dropFirst(5).drop { $0 == "\t" }) } ?? thread
    }

    /// The readers that have waited longest, and the chunks that they wait for.
    func blockedReaders() -> [GateProtocol.BlockedReader] {
        let now = Monotonic.now
        return engine.shards.flatMap(\.waits).sorted { $0.since < $1.since }.prefix(GateProtocol.maxListedBlocked).map {
            .init(
                pid: UInt32(clamping: Self.process(of: $0.pid)), at: $0.at,
                milliseconds: UInt32(clamping: now.milliseconds(since: $0.since)))
        }
    }

    // MARK: Stopping

    /// Time that `stopReading` waits for a loop. A batch of events takes less than a millisecond.
    private static let stopMilliseconds = 1000

    /// Makes every loop answer or record all reads that it has taken, and take no more: the next working process takes
    /// them over. Call right before this process ends.
    func stopReading() {
        let end = Monotonic.now.adding(milliseconds: Self.stopMilliseconds)
        while !engine.loops.reduce(true, { $1.stop() && $0 }), Monotonic.now < end { usleep(200) }
    }

    /// Unmounts everything. Returns the reason if this process must not stop; then nothing has changed.
    func prepareToStop() -> String? {
        syncer.syncAll()
        snapshots.mapped.removeAll()
        snapshotLayers.views.unmountIdle(isUrgent: true)
        if let reason: String = images.stop() { return reason }
        snapshotLayers.views.detachAll()
        images.mounts.empty.removeAll()
        return nil
    }
}
