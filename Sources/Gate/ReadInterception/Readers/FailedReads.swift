import ChunkCore
import LinuxSystem

/// Requests that failed a moment ago, with the time from which each had waited.
///
/// Linux makes several requests for one read(2) or page fault, each after the one before it has failed: one for each
/// part of the read-ahead window, then one for the page itself (docs/internals/kernel.md, law 9). Several readers of one page ask
/// one after the other, too. With a deadline for each request, a read would fail after 2 to 9 deadlines. So a request
/// that follows a failed one takes over the time that the failed one had waited.
///
/// The request for the page itself is the only one that repeats bytes of a failed request, and it ends the read. What
/// the process asks for after that, such as the next file, is a new read, even within the same chunk.
///
/// The memory lasts a second, or until bytes of the blob arrive. So a later read waits, and asks chunkd, as usual.
package struct FailedReads {
    package typealias Address = GateProtocol.ChunkAddress

    /// The requests of one read follow each other within microseconds; a second leaves room for a busy machine.
    package static let memoryMilliseconds = 1000

    private struct Failure {
        /// The time when the request began to wait, or the request whose time it took over.
        var since: Monotonic
        var at: Monotonic
    }

    private struct Request {
        /// Nil when only the chunk is known.
        let bytes: Range<UInt64>?
        let chunk: UInt32
        let failure: Failure

        func overlaps(_ chunks: [Address], _ other: Range<UInt64>?) -> Bool {
            guard let bytes, let other else { return chunks.contains { $0.chunk == chunk } }
            return Paging.current.overlap(bytes, other)
        }
    }

    /// Limit of failed requests that are remembered per blob: two for each reader that may wait, 48 bytes each.
    private static let maxRequests: Int = 2 * MissTable.maxReadersPerBlob

    private struct OfBlob {
        var readers: [Int32: Failure] = [:]
        /// The last failure of an unknown process, and the chunks for which its read has failed.
        var unknown: (failure: Failure, chunks: ClosedRange<UInt32>)?
        /// The number of failed requests of unknown processes.
        var unknownCount = 0
        /// The failed requests, oldest first.
        var requests: [Request] = []

        mutating func add(_ request: Request) {
            if requests.count >= FailedReads.maxRequests { requests.removeFirst(FailedReads.maxRequests / 2) }
            requests.append(request)
        }

        mutating func endRead(of pid: Int32) {
            if pid != 0 { readers[pid] = nil } else if unknownCount < FailedReads.loopQueue { unknown = nil }
        }
    }

    private var blobs: [UInt32: OfBlob] = [:]

    package init() {}

    /// The next requests of a read may ask for chunks this far behind the failed one: 8 MiB of the smallest chunks.
    package static let reach: UInt32 = 128

    /// A loop device passes on so many requests at once. When all have failed, the next ones have waited behind them.
    private static let loopQueue = 128

    /// Notes that a request of process `pid` failed at `now` for want of `chunk`, after it had waited since `since`.
    /// Process 0 is unknown: it runs in a container that chunkgate does not see. Its read is recognised by what it asks
    /// for next. `first` is the chunk at which the request began, if that is another one.
    package mutating func failed(
        _ chunk: Address, first: UInt32? = nil, bytes: Range<UInt64>? = nil, isRepeat: Bool = false, pid: Int32,
        since: Monotonic, now: Monotonic
    ) {
        let failure = Failure(since: since, at: now)
        blobs[chunk.blob, default: OfBlob()].add(Request(bytes: bytes, chunk: chunk.chunk, failure: failure))
        if isRepeat {
            blobs[chunk.blob]?.endRead(of: pid)
        } else if let bytes, Paging.current.isOnePage(bytes) {
            // Nothing was read ahead. If this was not the last request, the next one repeats its bytes.
        } else if pid != 0 {
            blobs[chunk.blob, default: OfBlob()].readers[pid] = failure
        } else {
            // A loop device waits for all requests of a read, which then asks for its first page again.
            var chunks = min(first ?? chunk.chunk, chunk.chunk)...chunk.chunk
            if let (last, earlier) = blobs[chunk.blob]?.unknown,
                max(since, last.since).milliseconds(since: min(since, last.since)) < Self.memoryMilliseconds
            {
                let both = min(earlier.lowerBound, chunks.lowerBound)...max(earlier.upperBound, chunk.chunk)
                if both.count <= Self.reach { chunks = both }
            }
            blobs[chunk.blob, default: OfBlob()].unknown = (failure, chunks)
            blobs[chunk.blob, default: OfBlob()].unknownCount += 1
        }
    }

    /// The time from which a request of `pid` for `chunks` counts, made at `now`. That is `now`, unless it follows a
    /// failure.
    package func start(of chunks: [Address], bytes: Range<UInt64>? = nil, pid: Int32, now: Monotonic) -> Monotonic {
        inherited(chunks, bytes, pid, now)?.since ?? now
    }

    /// Whether a request asks for bytes of one that has failed after `start`, the time from which it counts.
    package func isRepeat(_ chunks: [Address], bytes: Range<UInt64>, start: Monotonic) -> Bool {
        guard !blobs.isEmpty, let blob = chunks.first.flatMap({ blobs[$0.blob] }) else { return false }
        return blob.requests.contains { $0.overlaps(chunks, bytes) && $0.failure.at > start }
    }

    /// Notes a request that was denied because the time that it took over was up. The memory lasts no longer for it.
    package mutating func deniedAtOnce(
        _ chunks: [Address], bytes: Range<UInt64>, isRepeat: Bool, pid: Int32, now: Monotonic
    ) {
        guard let first: Address = chunks.first, let failure: Failure = inherited(chunks, bytes, pid, now) else {
            return
        }
        if isRepeat {
            blobs[first.blob]?.endRead(of: pid)
        } else {
            blobs[first.blob]?.add(Request(bytes: bytes, chunk: first.chunk, failure: failure))
        }
    }

    /// The failure whose time a request takes over.
    private func inherited(_ chunks: [Address], _ bytes: Range<UInt64>?, _ pid: Int32, _ now: Monotonic) -> Failure? {
        guard !blobs.isEmpty, let blob = chunks.first.flatMap({ blobs[$0.blob] }) else { return nil }
        var failures: [Failure] =
            blob.requests.filter { $0.overlaps(chunks, bytes) }.map(\.failure) + (blob.readers[pid].map { [$0] } ?? [])
        if pid == 0, let (failure, failed) = blob.unknown, let first = chunks.first?.chunk,
            blob.unknownCount >= Self.loopQueue || (failed.lowerBound...failed.upperBound + Self.reach).contains(first)
        {
            failures.append(failure)
        }
        return failures.filter { isRemembered($0, at: now) }.min { $0.since < $1.since }
    }

    /// Notes that bytes of the blob have arrived, so that reads of it wait again.
    package mutating func arrived(blob: UInt32) {
        if !blobs.isEmpty { blobs[blob] = nil }
    }

    /// Forgets old failures. That of an unknown process stays while `hasReaders` says that more of its read may wait.
    package mutating func prune(at now: Monotonic, hasReaders: (_ blob: UInt32) -> Bool = { _ in false }) {
        guard !blobs.isEmpty else { return }
        for (number, var blob) in blobs {
            blob.readers = blob.readers.filter { isRemembered($0.value, at: now) }
            // Old requests stay while their read may go on, so that its last request is recognised.
            blobs[number] =
                !blob.requests.contains { isRemembered($0.failure, at: now) } && !hasReaders(number) ? nil : blob
        }
    }

    private func isRemembered(_ failure: Failure, at now: Monotonic) -> Bool {
        now.milliseconds(since: failure.at) < Self.memoryMilliseconds
    }
}
