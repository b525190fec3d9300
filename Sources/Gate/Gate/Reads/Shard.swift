import ChunkCore
import Glibc
import LinuxSystem
import ReadInterception
import Synchronization

/// A blob that the gate serves, with the number by which chunkd knows it.
final class OpenBlob: Sendable {
    let handle: UInt32
    let blob: Blob
    let shard: Shard
    /// Counts the events that the proof of a mount raises on this blob.
    let proof = ProofCounter()
    let mark: BlobMark
    let copied: CopiedPages

    init(handle: UInt32, blob: Blob, engine: any Engine, trimmer: CacheTrimmer) {
        self.handle = handle
        self.blob = blob
        shard = engine.shard(for: blob.inode)
        mark = BlobMark(engine, blob)
        copied = CopiedPages(handle: handle, fileSize: Blob.backingSize(blob.boundaries.rawSize), trimmer: trimmer)
    }

    /// The address by which chunkd knows a chunk.
    func address(of chunk: Int) -> GateProtocol.ChunkAddress { .init(blob: handle, chunk: UInt32(chunk)) }
}

/// The readers that wait for some of the blobs.
///
/// It answers hits inline and parks misses. It never writes data, hashes, logs or talks to a socket, so a stuck fetch or
/// disk cannot delay a hit.
final class Shard: Sendable {
    let number: Int
    private let counters: GateCounters
    private let outbox: Outbox
    private let blobs = Mutex<[FileIdentity: OpenBlob]>([:])
    private let misses = Monitor(MissTable())
    /// Length of the longest request that EROFS makes, in bytes.
    private let longestRead: Int

    /// `readAheadKiB`: the read-ahead of the mounts.
    init(number: Int, counters: GateCounters, outbox: Outbox, readAheadKiB: Int) {
        self.number = number
        self.counters = counters
        self.outbox = outbox
        longestRead = Self.longestRead(readAhead: readAheadKiB << 10, pageSize: sysconf(Int32(_SC_PAGESIZE)))
    }

    /// Length of the longest request that EROFS makes, in bytes. Linux reads ahead twice the window after
    /// POSIX_FADV_SEQUENTIAL, and two huge pages after MADV_HUGEPAGE, whatever the window is. It rounds both up to
    /// whole large folios, so the result is doubled. With 4 KiB pages and a window of 512 KiB it is 8 MiB.
    static func longestRead(readAhead: Int, pageSize: Int) -> Int {
        // The page cache has no folio above 2,048 pages, which matters with pages of 64 KiB.
        let hugePage = min(pageSize / 8, 2048) * pageSize
        return 2 * max(2 * readAhead, 2 * hugePage)
    }

    /// Serves the reads of this blob's file from now on.
    func serve(_ open: OpenBlob) { blobs.withLock { $0[open.blob.inode] = open } }

    /// Stops serving this blob. Later reads of its file are strays and are denied.
    func forget(_ open: OpenBlob) { blobs.withLock { _ = $0.removeValue(forKey: open.blob.inode) } }

    /// The blob of a file; nil if this shard does not serve it.
    subscript(file: FileIdentity) -> OpenBlob? { blobs.withLock { $0[file] } }

    /// The blobs with these inode numbers; nil if this shard does not serve all of them.
    func blobs(withInodes inodes: [UInt64]) -> [OpenBlob]? {
        let served: [UInt64: [OpenBlob]] = blobs.withLock { Dictionary(grouping: $0.values, by: \.blob.inode.inode) }
        return inodes.allSatisfy { served[$0] != nil } ? inodes.flatMap { served[$0] ?? [] } : nil
    }

    // MARK: Readers

    /// Answers a reader or parks it. `since` is nil for one that comes now.
    func decide(
        _ access: consuming PendingAccess, _ identity: FileIdentity, _ range: Range<UInt64>, since: Monotonic?,
        pid: Int32
    ) {
        guard let open = self[identity] else {
            counters.add(.strayEvents)
            counters.add(.denied)
            return access.deny(.io)
        }
        let blob = open.blob
        let chunks = blob.boundaries.chunks(covering: range)
        let isOfMount = range.upperBound - range.lowerBound <= UInt64(longestRead)
        if isOfMount { counters.add(.bytesAsked, range.upperBound - range.lowerBound) }
        if blob.resident.containsAll(chunks) {
            access.allow()
            counters.add(.hits)
            guard isOfMount else { return }
            open.copied.noteRead(range)
            let touched = firstTouches(of: chunks, in: open).map { (open.address(of: $0), isMiss: false) }
            if !touched.isEmpty { outbox.accesses(touched) }
            return
        }
        guard isOfMount else {
            // Another program maps or reads the backing file itself. Serving that would fetch the whole blob.
            counters.add(.directReads)
            counters.add(.denied)
            return access.deny(.busy)
        }
        counters.add(.misses)
        park(access, chunks, bytes: range, of: open, since: since, pid: pid)
    }

    /// Those of `chunks` that no reader has asked for before.
    private func firstTouches(of chunks: Range<Int>, in open: OpenBlob) -> [Int] {
        chunks.filter { !open.blob.touched.contains($0) && open.blob.touched.insert($0) }
    }

    private func park(
        _ access: consuming PendingAccess, _ chunks: Range<Int>, bytes: Range<UInt64>, of open: OpenBlob,
        since: Monotonic?, pid: Int32
    ) {
        // The resident chunks are checked again under the lock. A fill makes its chunk resident first and takes the
        // lock second. So either the chunk is seen here, or the fill finds the reader parked.
        var token: PendingAccess? = consume access
        let outcome = misses.withLock { table in
            let absent = chunks.filter { !open.blob.resident.contains($0) }
            let outcome = table.park(
                &token, of: chunks, bytes: bytes, for: absent.map(open.address), since: since, pid: pid)
            // A miss that came after the answer to the chunk's fill would make chunkd fetch the chunk again.
            if case .waits(let asked) = outcome { report(chunks, of: open, missing: asked) }
            return outcome
        }
        if case .waits = outcome {
            guard let access = token.take() else { return }
            access.allow()
            open.copied.noteRead(bytes)
        } else {
            counters.add(.denied)
            if case .late = outcome { counters.add(.deniedDeadline) } else { counters.add(.deniedCrowded) }
            token?.deny(.io)
        }
    }

    /// Queues misses for chunkd. First accesses to resident chunks have their place among them, so the order that
    /// chunkd sees does not depend on which chunks were fetched ahead.
    private func report(_ chunks: Range<Int>, of open: OpenBlob, missing asked: [GateProtocol.ChunkAddress]) {
        let touched = firstTouches(of: chunks, in: open)
        let missed = Set(asked.map(\.chunk))
        let accesses = chunks.compactMap { chunk -> (at: GateProtocol.ChunkAddress, isMiss: Bool)? in
            if missed.contains(UInt32(chunk)) { return (open.address(of: chunk), true) }
            return touched.contains(chunk) ? (open.address(of: chunk), false) : nil
        }
        if !accesses.isEmpty { outbox.accesses(accesses) }
    }

    // MARK: Answers

    /// Answers the readers of a chunk that was verified, written and made resident.
    func resolved(_ address: GateProtocol.ChunkAddress, of open: OpenBlob) {
        for waiter in misses.withLock({ $0.resolved(address) }) {
            // A failed sync may have made earlier chunks absent again. They are asked for again.
            if open.blob.resident.containsAll(waiter.chunks) {
                waiter.allow()
                open.copied.noteRead(waiter.bytes)
            } else if let access = waiter.take() {
                park(access, waiter.chunks, bytes: waiter.bytes, of: open, since: waiter.since, pid: waiter.pid)
            }
        }
    }

    /// Denies the readers of a chunk that cannot be had.
    func failed(_ address: GateProtocol.ChunkAddress, errno: Int32) {
        if errno == ETIMEDOUT {
            // chunkd's time counts from the chunk's first reader. Later readers have time left, and all are denied by
            // their own deadlines.
            return misses.withLock { if $0.isAwaited(address) { outbox.accesses([(address, isMiss: true)]) } }
        }
        let verdict: ReadRefusal = errno == ENOSPC || errno == EDQUOT ? .noSpace : .io
        for waiter in misses.withLock({ $0.failed(address) }) {
            counters.add(.denied)
            waiter.deny(verdict)
        }
    }

    /// Denies all readers of a blob. Linux asks again for a page that is needed.
    func failAll(of open: OpenBlob) {
        for address in outstanding where address.blob == open.handle { failed(address, errno: EIO) }
    }

    /// Denies readers that have waited longer than the deadline; returns how many.
    func denyOverdue(parkedBefore cutoff: Monotonic, now: Monotonic) -> Int {
        let waiters = misses.withLock { $0.overdue(parkedBefore: cutoff, now: now) }
        for waiter in waiters {
            counters.add(.denied)
            counters.add(.deniedDeadline)
            waiter.deny(.io)
        }
        return waiters.count
    }

    /// Denies the readers that have waited since before `cutoff` and were killed. `isKilled` runs outside the lock.
    func denyKilled(parkedBefore cutoff: Monotonic, isKilled: (Int32) -> Bool) {
        let killed: Set<Int32> = misses.withLock { $0.killableThreads(parkedBefore: cutoff) }.filter(isKilled)
        guard !killed.isEmpty else { return }
        // No program sees this error, so it does not count as a failed read.
        for waiter in misses.withLock({ $0.abandoned(by: killed) }) { waiter.deny(.io) }
    }

    /// Whether a reader waits for a chunk.
    func isAwaited(_ address: GateProtocol.ChunkAddress) -> Bool { misses.withLock { $0.isAwaited(address) } }

    /// The chunks that readers wait for. A chunkd that has just connected is asked for them.
    var outstanding: [GateProtocol.ChunkAddress] { misses.withLock { $0.outstanding } }

    /// The waiting readers, each with its chunk and the time since which it waits.
    var waits: [(pid: Int32, at: GateProtocol.ChunkAddress, since: Monotonic)] { misses.withLock { $0.list } }

    /// The number of waiting readers, and the time when the first of them was parked.
    var blocked: (count: Int, oldest: Monotonic?) { misses.withLock { $0.blocked } }
}
