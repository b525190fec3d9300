import ChunkCore
import LinuxSystem

/// A reader that waits for one or more chunks.
package final class Waiter {
    /// Taken once, under the table's lock, when the waiter is removed.
    private var access: PendingAccess?
    fileprivate let blob: UInt32
    /// All chunks that its access covers, resident by now or not.
    package let chunks: Range<Int>
    /// The bytes of the blob that it reads.
    package let bytes: Range<UInt64>
    /// Whether it asks again for bytes of a failed request, which makes it the last request of its read.
    fileprivate let isRepeat: Bool
    /// Chunks not resident yet.
    fileprivate var remaining: Int
    fileprivate var isRemoved = false
    /// The time when it was parked first.
    package let since: Monotonic
    /// The process that reads; 0 when it is not known.
    package let pid: Int32
    fileprivate let killableThread: Int32

    fileprivate init(
        _ access: consuming PendingAccess, blob: UInt32, chunks: Range<Int>, bytes: Range<UInt64>, isRepeat: Bool,
        remaining: Int, since: Monotonic, pid: Int32
    ) {
        killableThread = access.killableThread
        self.access = consume access
        self.blob = blob
        self.chunks = chunks
        self.bytes = bytes
        self.isRepeat = isRepeat
        self.remaining = remaining
        self.since = since
        self.pid = pid
    }

    /// Gives the access back, to be parked anew.
    package func take() -> PendingAccess? { access.take() }
    package func allow() { access.take()?.allow() }
    package func deny(_ refusal: ReadRefusal) { access.take()?.deny(refusal) }
}

/// The readers and the chunks that they wait for. A value: it says which readers to answer, and the caller answers them
/// outside the lock that guards it.
package struct MissTable {
    package typealias Address = GateProtocol.ChunkAddress

    /// Limit of waiting requests per blob. Each answer wakes all readers that wait in its group (docs/internals/kernel.md, law
    /// 14), so a crowd slows the readers of the other blobs there. A read of a resident page takes 0.03 ms when none
    /// waits, 0.6 ms with 1,000, 4 ms with 2,000, 14 ms with 4,000 and 27 ms with 8,000 (two busy cores).
    static let maxReadersPerBlob = 2048
    /// Limit of pairs of reader and chunk, in about 100 bytes each: 13 MB per shard at most.
    static let maxWaits = 1 << 17

    private var waiting: [Address: [Waiter]] = [:]
    private var waits = 0
    /// Waiting readers by blob.
    private var readers: [UInt32: Int] = [:]
    private var failures = FailedReads()
    /// Readers that began to wait before this time were denied last.
    private var cutoff = Monotonic(nanoseconds: 0)

    package init() {}

    /// The outcome for a reader of chunks that are not all here.
    package enum Outcome {
        /// The reader waits. The chunks in `asked` have to be asked for; the others have been.
        case waits(asked: [Address])
        /// The reader follows a failed request of the same read, and its time is over.
        case late
        /// Too many readers wait already.
        case overloaded
    }

    /// Parks a reader of `chunks` for the absent ones among them and takes its access. A late reader, and one too many,
    /// is not parked. `since` is nil for a reader that comes now.
    package mutating func park(
        _ access: inout PendingAccess?, of chunks: Range<Int>, bytes: Range<UInt64>, for absent: [Address],
        since: Monotonic?, pid: Int32, now: Monotonic = .now
    ) -> Outcome {
        guard let blob = absent.first?.blob else { return .waits(asked: []) }
        let start = since ?? failures.start(of: absent, bytes: bytes, pid: pid, now: now)
        let isRepeat: Bool = failures.isRepeat(absent, bytes: bytes, start: start)
        if start < cutoff {
            failures.deniedAtOnce(absent, bytes: bytes, isRepeat: isRepeat, pid: pid, now: now)
            return .late
        }
        guard readers[blob, default: 0] < Self.maxReadersPerBlob, waits + absent.count <= Self.maxWaits else {
            return .overloaded
        }
        guard let access = access.take() else { return .waits(asked: []) }
        let waiter = Waiter(
            access, blob: blob, chunks: chunks, bytes: bytes, isRepeat: isRepeat, remaining: absent.count, since: start,
            pid: pid)
        readers[blob, default: 0] += 1
        waits += absent.count
        var new: [Address] = []
        for chunk in absent {
            if waiting[chunk] == nil { new.append(chunk) }
            waiting[chunk, default: []].append(waiter)
        }
        return .waits(asked: new)
    }

    /// Notes that a chunk became resident. Returns the readers that now have all they waited for.
    package mutating func resolved(_ chunk: Address) -> [Waiter] {
        failures.arrived(blob: chunk.blob)
        var ready: [Waiter] = []
        for waiter in remove(chunk) where !waiter.isRemoved {
            waiter.remaining -= 1
            if waiter.remaining == 0 { ready.append(markRemoved(waiter)) }
        }
        return ready
    }

    /// Notes that a chunk cannot be had. Returns its readers, to be denied.
    package mutating func failed(_ chunk: Address, now: Monotonic = .now) -> [Waiter] {
        var denied: [Waiter] = []
        for waiter in remove(chunk) where !waiter.isRemoved {
            // A quick failure costs the rest of the read little time, and the second request of the kernel may succeed.
            if now.milliseconds(since: waiter.since) >= FailedReads.memoryMilliseconds {
                let first = UInt32(waiter.chunks.lowerBound)
                failures.failed(
                    chunk, first: first, bytes: waiter.bytes, isRepeat: waiter.isRepeat, pid: waiter.pid,
                    since: waiter.since, now: now)
            }
            denied.append(markRemoved(waiter))
        }
        return denied
    }

    /// Returns the readers that began to wait before `cutoff`, to be denied. Chunks without a waiting reader are
    /// forgotten, so that the next reader asks anew.
    package mutating func overdue(parkedBefore cutoff: Monotonic, now: Monotonic) -> [Waiter] {
        self.cutoff = cutoff
        failures.prune(at: now) { [readers] in readers[$0] != nil }
        var denied: [Waiter] = []
        for (chunk, waiters) in waiting {
            for waiter in waiters where waiter.since < cutoff {
                failures.failed(
                    chunk, bytes: waiter.bytes, isRepeat: waiter.isRepeat, pid: waiter.pid, since: waiter.since,
                    now: now)
                if !waiter.isRemoved { denied.append(markRemoved(waiter)) }
            }
            let left = waiters.filter { !$0.isRemoved }
            guard left.count != waiters.count else { continue }
            waits -= waiters.count - left.count
            waiting[chunk] = left.isEmpty ? nil : left
        }
        return denied
    }

    /// The threads that have waited since before `cutoff`, and may need an answer to exit.
    package func killableThreads(parkedBefore cutoff: Monotonic) -> Set<Int32> {
        Set(waiting.values.joined().lazy.filter { !$0.isRemoved && $0.since < cutoff }.map(\.killableThread))
            .subtracting([0])
    }

    /// Returns the readers of threads that were killed, to be denied. That is no failure of their chunks, so other readers
    /// keep their own time.
    package mutating func abandoned(by threads: Set<Int32>) -> [Waiter] {
        var denied: [Waiter] = []
        for waiter in waiting.values.joined() where !waiter.isRemoved && threads.contains(waiter.killableThread) {
            denied.append(markRemoved(waiter))
        }
        return denied
    }

    private mutating func remove(_ chunk: Address) -> [Waiter] {
        let waiters = waiting.removeValue(forKey: chunk) ?? []
        waits -= waiters.count
        return waiters
    }

    private mutating func markRemoved(_ waiter: Waiter) -> Waiter {
        waiter.isRemoved = true
        let left = readers[waiter.blob, default: 1] - 1
        readers[waiter.blob] = left == 0 ? nil : left
        return waiter
    }

    package func isAwaited(_ chunk: Address) -> Bool { waiting[chunk]?.contains { !$0.isRemoved } ?? false }

    /// All chunks that readers wait for, in address order.
    package var outstanding: [Address] {
        waiting.keys.sorted { ($0.blob, $0.chunk) < ($1.blob, $1.chunk) }
    }

    /// The waiting readers, each with its chunk and the time since which it waits.
    package var list: [(pid: Int32, at: Address, since: Monotonic)] {
        waiting.flatMap { at, waiters in waiters.filter { !$0.isRemoved }.map { ($0.pid, at, $0.since) } }
    }

    /// The number of waiting readers, and the time when the first of them was parked.
    package var blocked: (count: Int, oldest: Monotonic?) {
        (readers.values.reduce(0, +), waiting.values.joined().filter { !$0.isRemoved }.map(\.since).min())
    }
}
