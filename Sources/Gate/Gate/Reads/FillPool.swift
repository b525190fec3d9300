import ChunkModel
import Integrity
import LinuxSystem
import Synchronization

/// Threads that verify and write chunks: hash, compare with the index, write, mark resident, answer.
final class FillPool: Sendable {
    /// A chunk to make resident.
    enum Job: Sendable {
        /// Bytes in a slot of the session's arena.
        case fill(Session, GateProtocol.ChunkAddress, slot: UInt32, length: UInt32, repair: Bool)
        /// Bytes of a resident chunk of another blob.
        case copy(Session, to: GateProtocol.ChunkAddress, from: GateProtocol.ChunkAddress)

        var target: GateProtocol.ChunkAddress {
            switch self {
            case .fill(_, let at, _, _, _), .copy(_, let at, _): at
            }
        }
    }

    /// Limit of waiting jobs. No arena has so many slots.
    static let maxJobs = 4096
    /// Limit of threads: 64 × 1 MiB of buffers with the default chunk sizes. They hash 100 Gbit/s even without SHA
    /// instructions.
    private static let maxThreads: Int = 64
    /// The bytes are checked in the buffers of these threads, which chunkd cannot reach. There are at least two, so
    /// that one write that waits for the disk does not stop all others.
    private let pool: WorkerPool = WorkerPool(
        "fill", threads: 2...max(2, min(Processors.usable, maxThreads)), capacity: maxJobs,
        bufferSize: Limits.maxChunkSize)
    private let blobs: BlobTable
    private let counters: GateCounters
    private let syncer: Syncer
    private let log: GateLog
    /// Time of the last log line that says that the disk is full.
    private let saidFull = Mutex<Monotonic?>(nil)

    init(blobs: BlobTable, counters: GateCounters, syncer: Syncer, log: GateLog) {
        self.blobs = blobs
        self.counters = counters
        self.syncer = syncer
        self.log = log
    }

    func start() throws(SystemError) { try pool.start() }

    /// Queues a job; false when the queue is full, because a client sent more jobs than it has slots. A chunk that a
    /// reader waits for precedes those that were fetched ahead.
    func add(_ job: Job) -> Bool {
        let isAwaited: Bool = blobs[job.target]?.shard.isAwaited(job.target) ?? false
        return pool.add(isUrgent: isAwaited) { [self] buffer in run(job, buffer) }
    }

    private func run(_ job: Job, _ buffer: UnsafeMutableRawBufferPointer) {
        switch job {
        case .fill(let session, let at, let slot, let length, let repair):
            let (status, errno) = fill(session, at, slot, Int(length), repair: repair, buffer)
            session.reply(.filled(at: at, slot: slot, status: status, errno: UInt32(errno)))
        case .copy(let session, let to, let from):
            let (status, errno) = copy(to, from, buffer)
            session.reply(.filled(at: to, slot: GateProtocol.noSlot, status: status, errno: UInt32(errno)))
        }
    }

    private func fill(
        _ session: Session, _ at: GateProtocol.ChunkAddress, _ slot: UInt32, _ length: Int, repair: Bool,
        _ buffer: UnsafeMutableRawBufferPointer
    ) -> (GateProtocol.FillStatus, Int32) {
        guard let open = blobs[at], let slotRange = session.slot(slot, length: length) else { return (.unknown, 0) }
        if open.blob.resident.contains(Int(at.chunk)) && !repair {
            open.shard.resolved(at, of: open)
            return (.resident, 0)
        }
        let room = UnsafeMutableRawBufferPointer(rebasing: buffer[..<length])
        do throws(SystemError) {
            guard try session.arena.readAll(into: room, at: slotRange) == length else { return (.unknown, 0) }
        } catch { return (.unknown, error.errno) }
        do throws(StoreError) {
            let entry = try open.blob.entry(Int(at.chunk))
            let chunk: VerifiedChunk
            do throws(ChunkMismatch) {
                chunk = try VerifiedChunk(checking: UnsafeRawBufferPointer(room), against: entry)
            } catch {
                counters.add(.fillMismatches)
                log.log(
                    .warning, "chunk rejected",
                    ["blob": "\(open.blob.key.blob)", "chunk": "\(at.chunk)", "error": "\(error)"])
                return (.mismatch, 0)
            }
            try open.blob.write(chunk, at: Int(at.chunk))
        } catch { return writeFailed(open, at, error) }
        counters.add(.fills)
        counters.add(.fillBytes, UInt64(length))
        finish(open, at)
        return (.resident, 0)
    }

    private func copy(
        _ to: GateProtocol.ChunkAddress, _ from: GateProtocol.ChunkAddress, _ buffer: UnsafeMutableRawBufferPointer
    ) -> (GateProtocol.FillStatus, Int32) {
        guard let target = blobs[to], let source = blobs[from], source.blob.resident.contains(Int(from.chunk))
        else { return (.unknown, 0) }
        if target.blob.resident.contains(Int(to.chunk)) {
            target.shard.resolved(to, of: target)
            return (.resident, 0)
        }
        do throws(StoreError) {
            try target.blob.copy(Int(to.chunk), from: source.blob, chunk: Int(from.chunk), buffer: buffer)
        } catch {
            guard error.code == .digestMismatch else { return writeFailed(target, to, error) }
            counters.add(.fillMismatches)
            log.log(.warning, "local copy rejected", ["blob": "\(target.blob.key.blob)", "error": "\(error)"])
            return (.mismatch, 0)
        }
        counters.add(.localCopies)
        finish(target, to)
        return (.resident, 0)
    }

    private func finish(_ open: OpenBlob, _ at: GateProtocol.ChunkAddress) {
        open.shard.resolved(at, of: open)
        syncer.wrote(complete: open.blob.isComplete)
    }

    private func writeFailed(
        _ open: OpenBlob, _ at: GateProtocol.ChunkAddress, _ error: StoreError
    ) -> (GateProtocol.FillStatus, Int32) {
        counters.add(.fillWriteErrors)
        if error.code != .diskFull || isTimeToSayFull() {
            log.log(
                .error, "chunk not written",
                ["blob": "\(open.blob.key.blob)", "chunk": "\(at.chunk)", "error": "\(error)"])
        }
        return (.writeFailed, error.errno)
    }

    /// Whether to log that the disk is full. A full disk refuses hundreds of chunks per second, so one line is logged
    /// in ten seconds.
    private func isTimeToSayFull() -> Bool {
        saidFull.withLock { last in
            if let last, Monotonic.now.milliseconds(since: last) < 10_000 { return false }
            last = .now
            return true
        }
    }
}

/// Makes chunks durable in batches, on a thread that no reader waits for, and lets complete blobs graduate.
final class Syncer: Sendable {
    private struct State {
        var dirtySince: Monotonic?
        var urgent = false
    }

    /// Time from the first write to the sync. A power cut costs at most the chunks of this time, which are fetched
    /// again.
    private static let delayMilliseconds = 2000
    /// Called with a complete blob whose layer is not proven.
    let onVouched = Mutex<@Sendable (OpenBlob) -> Void>({ _ in })
    private let state = Monitor(State())
    private let blobs: BlobTable
    private let counters: GateCounters
    private let outbox: Outbox
    private let log: GateLog

    init(blobs: BlobTable, counters: GateCounters, outbox: Outbox, log: GateLog) {
        self.blobs = blobs
        self.counters = counters
        self.outbox = outbox
        self.log = log
    }

    func start() throws(SystemError) {
        try Thread.start("sync") { [self] in
            while true {
                waitForWork()
                syncAll()
            }
        }
    }

    /// Notes that a chunk was written. `complete`: it was the last one of its blob.
    func wrote(complete: Bool) {
        let first = state.withLock { state in
            defer { if state.dirtySince == nil { state.dirtySince = .now } }
            return state.dirtySince == nil
        }
        // Waking the thread costs a system call, so it is woken only for the first chunk and for a complete blob.
        if first || complete { state.update { if complete { $0.urgent = true } } }
    }

    /// Syncs the chunks that were written without the usual delay.
    func hurry() { state.update { if $0.dirtySince != nil { $0.urgent = true } } }

    private func waitForWork() {
        var due: Monotonic?
        while true {
            let ready: Bool? = state.wait(until: due) { state in
                guard let since = state.dirtySince else { return nil }
                let end = since.adding(milliseconds: Self.delayMilliseconds)
                if due == nil && !state.urgent {
                    due = end
                    return false
                }
                guard state.urgent || Monotonic.now >= end else { return nil }
                state = State()
                return true
            }
            if ready == true { return }
        }
    }

    /// Syncs now every blob that has something to sync. A sync that another thread has begun is over when this returns.
    func syncAll() { for open in blobs.all { sync(open) } }

    /// Syncs one blob now, if it has something to sync.
    func sync(_ open: OpenBlob) {
        do throws(StoreError) {
            if try open.blob.sync() == .graduated { graduate(open) }
        } catch {
            counters.add(.syncErrors)
            // chunkd takes all chunks that it brought for resident, so it must hear which ones are gone.
            outbox.sendResidency(of: open)
            log.log(
                .error, "sync failed: chunks written since the last successful sync are discarded",
                ["blob": "\(open.blob.key.blob)", "error": "\(error)"])
        }
    }

    /// Takes the mark off a complete blob.
    func graduate(_ open: OpenBlob) {
        if open.blob.isVouched { return onVouched.withLock { $0 }(open) }
        if open.copied.deferGraduation() { return }
        do throws(SystemError) {
            try open.mark.removeIfComplete()
            counters.add(.graduations)
            log.log(.info, "blob complete, mark removed", ["blob": "\(open.blob.key.blob)"])
        } catch {
            log.log(.warning, "mark not removed", ["blob": "\(open.blob.key.blob)", "error": "\(error)"])
        }
    }
}
