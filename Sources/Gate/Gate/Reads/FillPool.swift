import ChunkCore
import Integrity
import LinuxSystem
import Synchronization

/// Threads that verify and write chunks: hash, compare with the index, write, mark resident, answer.
final class FillPool: Sendable {
    /// A chunk whose bytes are in a slot of the session's arena.
    struct Fill: Sendable {
        let session: Session
        let at: GateProtocol.ChunkAddress
        let slot: UInt32
        let length: Int
        let repair: Bool

        fileprivate func answer(_ verdict: Verdict) {
            session.reply(.filled(at: at, slot: slot, status: verdict.status, errno: UInt32(verdict.errno)))
        }
    }

    fileprivate typealias Verdict = (status: GateProtocol.FillStatus, errno: Int32)

    /// Limit of waiting jobs. No arena has so many slots.
    static let maxJobs = 4096
    /// The bytes of one batch: eight chunks of the default maximum size.
    private static let batchBytes: Int = 8 << 20
    /// Limit of all threads' buffers. It allows 64 threads, or 32 that hash batches.
    private static let maxBufferBytes: Int = 256 << 20
    /// The bytes are checked in the buffers of these threads, which chunkd cannot reach. There are at least two, so
    /// that one write that waits for the disk does not stop all others.
    private let pool: WorkerPool
    /// Shares the extents of resident chunks. That waits for the disk, and no reader must wait behind it.
    private let sharing = WorkerPool("share", threads: 0...1, capacity: maxJobs)
    private let hasher: BatchHasher
    /// Separate, so that a blocked reader's chunk is not batched with read-ahead.
    private let batches: (awaited: JobBatches<Fill>, others: JobBatches<Fill>)
    private let blobs: BlobTable
    private let counters: GateCounters
    private let syncer: Syncer
    private let log: GateLog
    /// Time of the last log line that says that the disk is full.
    private let saidFull = Mutex<Monotonic?>(nil)

    init(blobs: BlobTable, counters: GateCounters, syncer: Syncer, hashing: HashingMode, log: GateLog) {
        hasher = .selected(by: hashing)
        let size: Int = hasher.width > 1 ? Self.batchBytes : Limits.maxChunkSize
        let threads: Int = max(2, min(Processors.usable, Self.maxBufferBytes / size))
        pool = WorkerPool("fill", threads: 2...threads, capacity: Self.maxJobs, bufferSize: size)
        // More chunks than lanes keep the lanes busy although sizes differ.
        let batchCount: Int = hasher.width > 1 ? 2 * hasher.width : hasher.interleaves ? 4 : 1
        batches = (
            JobBatches(in: pool, isUrgent: true, maxCount: hasher.width),
            JobBatches(in: pool, isUrgent: false, maxCount: batchCount)
        )
        self.blobs = blobs
        self.counters = counters
        self.syncer = syncer
        self.log = log
    }

    /// The mode in effect on this CPU.
    var hashing: HashingMode { hasher.width > 1 ? .batched : .single }

    func start() throws(SystemError) { try pool.start() }

    /// Queues a job; false when the queue is full, because a client sent more jobs than it has slots. A chunk that a
    /// reader waits for precedes those that were fetched ahead.
    func add(_ fill: Fill) -> Bool {
        (isAwaited(fill.at) ? batches.awaited : batches.others).add(fill, bytes: fill.length) { [self] in run($0, $1) }
    }

    /// Queues the copy of a resident chunk of another blob, in the same way.
    ///
    /// A target that is already resident shares the source's extents instead, where the file system can. If it is its own
    /// source, the answer follows a sync, by which chunkd measures the disk.
    func addCopy(_ session: Session, to: GateProtocol.ChunkAddress, from: GateProtocol.ChunkAddress) -> Bool {
        @Sendable func answer(_ verdict: Verdict) {
            session.reply(
                .filled(at: to, slot: GateProtocol.noSlot, status: verdict.status, errno: UInt32(verdict.errno)))
        }
        guard blobs[to]?.blob.resident.contains(Int(to.chunk)) == true, !isAwaited(to) else {
            return pool.add(isUrgent: isAwaited(to)) { [self] in answer(copy(to, from, $0)) }
        }
        if to == from { return syncer.hurry { [self] in answer(verdict(onResident: to)) } }
        return sharing.add(isUrgent: false) { [self] _ in
            share(to, from)
            answer(verdict(onResident: to))
        }
    }

    /// A sync that fails takes chunks away.
    private func verdict(onResident at: GateProtocol.ChunkAddress) -> Verdict {
        (blobs[at]?.blob.resident.contains(Int(at.chunk)) == true ? .resident : .unknown, 0)
    }

    private func share(_ to: GateProtocol.ChunkAddress, _ from: GateProtocol.ChunkAddress) {
        guard let target = blobs[to], let source = blobs[from], source.blob.resident.contains(Int(from.chunk))
        else { return }
        for (open, at) in [(source, from), (target, to)] where !open.blob.isDurable(Int(at.chunk)) { syncer.sync(open) }
        if target.blob.share(Int(to.chunk), with: source.blob, chunk: Int(from.chunk)) { counters.add(.localCopies) }
    }

    private func isAwaited(_ at: GateProtocol.ChunkAddress) -> Bool { blobs[at]?.shard.isAwaited(at) ?? false }

    private func run(_ fills: [Fill], _ buffer: UnsafeMutableRawBufferPointer) {
        var loaded: [(fill: Fill, open: OpenBlob, chunk: BatchHasher.Chunk)] = []
        var free: Slice<UnsafeMutableRawBufferPointer> = buffer[...]
        for fill in fills {
            switch load(fill, into: UnsafeMutableRawBufferPointer(rebasing: free.prefix(fill.length))) {
            case .done(let verdict): fill.answer(verdict)
            case .copied(let open, let chunk):
                loaded.append((fill, open, chunk))
                free = free.dropFirst(fill.length)
            }
        }
        let batch: HashedBatch = HashedBatch(loaded.map(\.chunk), with: hasher)
        // Readers continue as each chunk is written. chunkd is told of all together, which wakes it less often.
        let verdicts: [Verdict] = loaded.enumerated().map { write($1.fill, to: $1.open, batch, $0) }
        for (item, verdict) in zip(loaded, verdicts) { item.fill.answer(verdict) }
    }

    private enum Loaded {
        case done(Verdict)
        case copied(OpenBlob, BatchHasher.Chunk)
    }

    private func load(_ fill: Fill, into room: UnsafeMutableRawBufferPointer) -> Loaded {
        guard let open = blobs[fill.at], let offset = fill.session.slot(fill.slot, length: fill.length) else {
            return .done((.unknown, 0))
        }
        if resolveIfResident(fill, open) { return .done((.resident, 0)) }
        do throws(SystemError) {
            let count: Int = try fill.session.arena.readAll(into: room, at: offset)
            guard count == fill.length else { return .done((.unknown, 0)) }
        } catch { return .done((.unknown, error.errno)) }
        do throws(StoreError) {
            return .copied(open, (UnsafeRawBufferPointer(room), try open.blob.entry(Int(fill.at.chunk))))
        } catch { return .done(writeFailed(open, fill.at, error)) }
    }

    private func resolveIfResident(_ fill: Fill, _ open: OpenBlob) -> Bool {
        guard open.blob.resident.contains(Int(fill.at.chunk)), !fill.repair else { return false }
        open.shard.resolved(fill.at, of: open)
        return true
    }

    private func write(_ fill: Fill, to open: OpenBlob, _ batch: borrowing HashedBatch, _ number: Int) -> Verdict {
        let chunk: VerifiedChunk
        do throws(ChunkMismatch) { chunk = try batch.verified(number) } catch {
            counters.add(.fillMismatches)
            log.log(
                .warning, "chunk rejected",
                ["blob": "\(open.blob.key.blob)", "chunk": "\(fill.at.chunk)", "error": "\(error)"])
            return (.mismatch, 0)
        }
        // The batch may have the same chunk from two sources.
        if resolveIfResident(fill, open) { return (.resident, 0) }
        do throws(StoreError) { try open.blob.write(chunk, at: Int(fill.at.chunk)) } catch {
            return writeFailed(open, fill.at, error)
        }
        counters.add(.fills)
        finish(open, fill.at)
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
        // A removal truncates the file under a write that is in flight.
        guard blobs[at] === open else { return (.unknown, 0) }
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
