import ChunkModel
import LinuxSystem

/// Requests that failed a moment ago, with the time from which each had waited.
///
/// Linux makes several requests for one read(2) or page fault, each after the one before it has failed: one for each
/// part of the read-ahead window, then one for the page itself (docs/internals/kernel.md, law 9). Several readers of one page ask
/// one after the other, too. With a deadline for each request, a read would fail after 2 to 9 deadlines. So a request
/// that follows a failed one takes over the time that the failed one had waited.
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

    private struct OfBlob {
        var readers: [Int32: Failure] = [:]
        /// The last failure of an unknown process, and the chunks for which its read has failed.
        var unknown: (failure: Failure, chunks: ClosedRange<UInt32>)?
        /// The number of failed requests of unknown processes.
        var unknownCount = 0
        var chunks: [UInt32: Failure] = [:]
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
    package mutating func failed(_ chunk: Address, first: UInt32? = nil, pid: Int32, since: Monotonic, now: Monotonic) {
        let failure = Failure(since: since, at: now)
        blobs[chunk.blob, default: OfBlob()].chunks[chunk.chunk] = failure
        if pid != 0 {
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
    package func start(of chunks: [Address], pid: Int32, now: Monotonic) -> Monotonic {
        guard !blobs.isEmpty, let blob = chunks.first.flatMap({ blobs[$0.blob] }) else { return now }
        var failures = chunks.compactMap { blob.chunks[$0.chunk] } + (blob.readers[pid].map { [$0] } ?? [])
        if pid == 0, let (failure, failed) = blob.unknown, let first = chunks.first?.chunk,
            blob.unknownCount >= Self.loopQueue || (failed.lowerBound...failed.upperBound + Self.reach).contains(first)
        {
            failures.append(failure)
        }
        return failures.filter { isRemembered($0, at: now) }.map(\.since).min() ?? now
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
            blob.chunks = blob.chunks.filter { isRemembered($0.value, at: now) }
            // Every failure is remembered by its chunk too.
            blobs[number] = blob.chunks.isEmpty && !hasReaders(number) ? nil : blob
        }
    }

    private func isRemembered(_ failure: Failure, at now: Monotonic) -> Bool {
        now.milliseconds(since: failure.at) < Self.memoryMilliseconds
    }
}
