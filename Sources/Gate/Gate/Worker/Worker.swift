import ChunkCore
import Glibc
import LinuxSystem
import ReadInterception

/// The working process from its start to its end. It takes over the descriptors that the supervisor holds from an
/// earlier worker. In a takeover nothing here may depend on a writable disk, or readers would wait for a start that
/// never succeeds.
enum Worker {
    /// The journal's descriptor number in every worker. An event never has this number or a lower one. So an event that
    /// a predecessor left cannot be confused with a file that this process has opened.
    private static let journalDescriptor: Int32 = 4
    private static let finalSyncs = 5

    static func run(_ options: GateOptions, supervisorVersion: Int) throws -> Int32 {
        // A process that was started from a descriptor would otherwise have a number as its name.
        Thread.nameCurrent("chunkgate")
        Heap.limitArenas()
        // No file may be opened before the journal is at its number.
        let supervisor = try SupervisorClient(
            socket: PacketSocket(owning: File(owning: SupervisorProtocol.workerDescriptor)), version: supervisorVersion)
        let (journal, isTakeover) = try openJournal(supervisor)
        // The numbers of unanswered events are reserved before this process opens a file that could take one of them.
        // Those of device files are no descriptors.
        let hasEvents = try supervisor.get(KeptName.requests) == nil
        let reserved = hasEvents ? try journal.recover() : []
        for number in reserved { try retrying("dup2") { dup2(journalDescriptor, number) } }
        let signals = try Signals(blocking: [SIGTERM, SIGINT, SIGHUP])
        signal(SIGPIPE, SIG_IGN)
        var kept = try supervisor.all()
        try AbortedConnection.discard(in: &kept, journal: journal, supervisor: supervisor)
        // A recovery that was interrupted starts again from the beginning.
        let fresh = !isTakeover || kept[KeptName.recovering] != nil
        let log = try GateLog(options.logFormat)
        log.bootstrap()
        log.log(
            .info, fresh ? "starting" : "taking over",
            ["version": chunkdVersion, "kept": "\(kept.count)", "pending": "\(reserved.count)"])
        let directories = RunDirectories(options: options, log: log, isTakeover: isTakeover)
        let agent = try directories.prepare()
        var context: EngineContext = EngineContext(
            options: options, kernel: KernelTest.run(log: log), kept: kept, journal: journal, supervisor: supervisor,
            log: log)
        let engine = try EngineChoice.open(context)
        let core = try GateCore(context, engine: engine, fresh: fresh)
        // The engine is handed over only now: without one the supervisor ends when a first start fails, and its exit
        // status says so.
        let hasDeviceFiles: Bool = kept[KeptName.requests] != nil && kept[KeptName.requestsRoot] != nil
        if kept[KeptName.group(0)] == nil && !hasDeviceFiles { try engine.keep(supervisor) }
        if !fresh { core.counters.add(.restarts) }
        engine.adopt(kept, blobs: core.blobs, records: core.store.records)
        core.recover(fresh: fresh)
        let isRecovered = engine.needsMarks
        if fresh && isRecovered { try supervisor.drop(KeptName.recovering) }
        let listener = try directories.listen(agent: agent, kept: kept, supervisor: supervisor)
        let (lock, containerd) = (kept[KeptName.lock], kept[KeptName.containerd])
        // Every part has its own descriptors by now. Copies here would keep removed blobs on the disk.
        (kept, context.kept) = ([:], [:])
        try supervisor.sayReady()
        if isTakeover { try recoverReads(core, journal, reserved) }
        try core.start(isFresh: fresh, listener: listener, allowed: Set([0] + (agent.map { [$0.uid] } ?? [])))
        // Mounts of device files are only revived by now.
        if fresh && !isRecovered { try supervisor.drop(KeptName.recovering) }
        SnapshotterServer.begin(core, agent: agent, kept: containerd, supervisor: supervisor)
        let hashing: String = core.fills.hashing.rawValue
        log.log(.info, "ready", ["socket": directories.socketPath, "engine": engine.name, "hashing": hashing])
        // This process holds the lock on the state directory too, since it may outlive the supervisor.
        return try withExtendedLifetime(lock) { try waitForEnd(core, signals, supervisor) }
    }

    /// Recovers the events of an earlier worker. Events that the supervisor has denied meanwhile are not pending any
    /// more.
    private static func recoverReads(_ core: GateCore, _ journal: AccessJournal, _ reserved: [Int32])
        throws(SystemError)
    {
        let leftovers = try JournalLeftovers(journal, hasRequests: !core.engine.needsMarks)
        for loop in core.engine.loops { loop.takeOver(leftovers) }
        if case let count = core.counters[.staleDenied], count > 0 {
            core.log.log(.warning, "reads that the last worker had not recorded were denied", ["reads": "\(count)"])
        }
        let left = Set(leftovers.pending.map(\.descriptor))
        for number in reserved where !left.contains(number) { close(number) }
    }

    private static func waitForEnd(
        _ core: GateCore, _ signals: borrowing Signals, _ supervisor: SupervisorClient
    ) throws(SystemError) -> Int32 {
        while true {
            for number in try signals.wait().signals {
                if number == SIGHUP {
                    core.log.log(.info, "replacing this process; blocked reads stay blocked")
                    // The successor knows only the durable chunks, and the others would be fetched again. Each sync is
                    // shorter than the last one, since fewer chunks come meanwhile.
                    for _ in 0..<finalSyncs { core.syncer.syncAll() }
                    core.log.flush()
                    core.stopReading()
                    return SupervisorProtocol.replaceStatus
                }
                guard let reason = core.prepareToStop() else {
                    core.log.log(.info, "stopped")
                    core.log.flush()
                    try supervisor.sayRelease()
                    return 0
                }
                core.log.log(.error, "not stopping: its readers would get zeros or errors", ["reason": reason])
            }
        }
    }

    private static func openJournal(_ supervisor: SupervisorClient) throws(SystemError) -> (
        AccessJournal, isTakeover: Bool
    ) {
        if let kept = try supervisor.get(KeptName.journal) { return (try AccessJournal(file: try pin(kept)), true) }
        let created = try AccessJournal.create(capacity: min(DescriptorLimit.current, 1 << 20))
        let journal = try AccessJournal(file: try pin(created.file))
        try supervisor.store(KeptName.recovering, try File.memory(name: "chunkgate-recovering"))
        try supervisor.store(KeptName.journal, journal.file)
        return (journal, false)
    }

    /// Moves a file to the journal's fixed descriptor number.
    private static func pin(_ file: File) throws(SystemError) -> File {
        if file.descriptor == journalDescriptor { return file }
        return File(owning: try retrying("dup2") { dup2(file.descriptor, journalDescriptor) })
    }
}
