import ChunkCore
import FetchScheduling

/// Fetches the absent chunks of an image in order: for hydration, which is paced, for a prefetch that a caller waits
/// for, or for the replay of an access trace. The engine's thread is the only user.
package struct BulkJob {
    /// The purpose of a job, the most urgent first.
    enum Kind: Int, Sendable {
        /// One pass, for which the pull of a container waits. It measures what a reader would get, so the limit of
        /// prefetches does not apply.
        case start
        /// The same for a pull that is already late. It does not queue behind the background work of other tenants.
        case lateStart
        /// One pass in the order of an access trace, at the same time as the readers that it is for.
        case replay
        /// One pass, as fast as possible.
        case prefetch
        /// Passes at the pacer's rate, until the image is complete.
        case hydration
        /// One pass, only from peers that have the chunks, and only while nothing more urgent is pending.
        case retention

        var isStart: Bool { self == .start || self == .lateStart }

        var rank: FetchRank {
            switch self {
            case .lateStart: .relayed
            case .start: .readAhead
            case .replay: .replay
            case .prefetch, .hydration, .retention: .background
            }
        }
    }

    /// The result of a job, so far or at its end.
    package struct Outcome: Sendable {
        /// Chunks that were absent and are resident now, through this job or another.
        package var filled: UInt64 = 0
        package var failed: UInt64 = 0
        /// Chunks that a replay has asked for.
        package var asked: UInt64 = 0
        /// Raw bytes of the filled chunks.
        package var rawBytes: UInt64 = 0
        /// Bytes that came from outside the node for the filled chunks, as they were sent.
        package var fetchedBytes: UInt64 = 0

        package init() {}
    }

    /// The hydration of a container's image. A blob that no peer has is *exposed*: the container depends on its
    /// repository until it is complete, which must take no longer than containerd's download would.
    struct Exposure {
        /// Their portions come first.
        var blobs: Set<BlobID> = []
        var nextCheck: Duration = .zero
        /// The other blobs are not requested before this time.
        var othersNotBefore: Duration
    }

    /// A start is over when no new chunk has been read for `quiet`, and at the latest after `longest`.
    private static let start: (quiet: Duration, longest: Duration) = (.seconds(1), .seconds(10))

    let id: UInt64
    let kind: Kind
    /// Chunks of one blob each; nil means all of them.
    var portions: [(blob: BlobID, chunks: Range<Int>?)]
    /// The job does nothing before this time.
    var notBefore: Duration
    /// False for a hydration that begins at once, because its image needs it.
    var isOptional: Bool = true
    /// The time at which a hydration stops yielding to a starting program; nil until it first does.
    var yieldsUntil: Duration?
    var exposure: Exposure?
    /// Next chunk to look at: the `offset`-th of a portion.
    var portion = 0
    var offset = 0
    /// Chunks that were asked for and are not finished.
    var outstanding: Set<ChunkKey> = []
    var outcome = Outcome()
    var hydrationWindow: HydrationWindow = HydrationWindow()
    let progress: (@Sendable (Outcome) -> Void)?
    let completion: (@Sendable (Outcome) -> Void)?

    /// Whether all chunks were looked at.
    var isAtEnd: Bool { portion >= portions.count }

    /// Whether the next chunks are of an exposed blob.
    var isUrgent: Bool { !isAtEnd && exposure?.blobs.contains(portions[portion].blob) == true }

    /// Begins a new pass, with these blobs first, if they differ from the present ones.
    mutating func setExposed(_ blobs: Set<BlobID>) {
        guard blobs != exposure?.blobs else { return }
        exposure?.blobs = blobs
        portions = portions.filter { blobs.contains($0.blob) } + portions.filter { !blobs.contains($0.blob) }
        restart(at: notBefore)
    }

    func covers(_ blob: BlobID) -> Bool { portions.contains { $0.blob == blob } }

    /// Whether a program is still starting from these blobs.
    mutating func yieldsToStart(_ blobTable: FetchBlobTable, now: Duration) -> Bool {
        guard isOptional, now < yieldsUntil ?? now + Self.start.longest else { return false }
        let accesses: [Duration] = portions.compactMap { blobTable[$0.blob].lastAccess }
        guard let last: Duration = accesses.max(), now - last < Self.start.quiet else { return false }
        yieldsUntil = yieldsUntil ?? now + Self.start.longest
        return true
    }

    /// Whether every chunk of every blob is resident, except for blobs that are gone.
    func isComplete(_ blobTable: FetchBlobTable) -> Bool {
        portions.allSatisfy { portion in
            let entry = blobTable[portion.blob]
            guard let count = entry.description?.layout.index.count else { return true }
            return entry.residency.reduce(0) { $0 + $1.nonzeroBitCount } >= count
        }
    }

    /// Begins again from the first chunk, at the given time.
    mutating func restart(at time: Duration) {
        notBefore = time
        portion = 0
        offset = 0
        outcome.failed = 0
    }

    /// The next absent chunks: at most `count`, and no more once they have `bytes`. They are of one blob, except for a
    /// replay or a start.
    mutating func next(
        _ blobTable: FetchBlobTable, count: Int, bytes: Int, isPending: (ChunkKey) -> Bool
    ) -> (keys: [ChunkKey], bytes: Int) {
        var keys: [ChunkKey] = []
        var total = 0
        while !isAtEnd, keys.count < count, total < bytes {
            let entry = blobTable[portions[portion].blob]
            // The blob is not attached yet on this connection. A removed blob would have no description either.
            if entry.handle == nil, entry.description != nil { break }
            let chunks = portions[portion].chunks
            let chunk = (chunks?.lowerBound ?? 0) + offset
            guard let index = entry.description?.layout.index, chunk < min(index.count, chunks?.upperBound ?? .max)
            else {
                portion += 1
                offset = 0
                if keys.isEmpty || kind == .replay || kind.isStart { continue }
                break
            }
            let key = ChunkKey(entry.id, chunk)
            offset += 1
            if entry.isResident(key.chunk) { continue }
            // The chunk is already on its way for another purpose. A prefetch or a start waits for it as well.
            if kind != .prefetch, !kind.isStart, isPending(key) { continue }
            keys.append(key)
            total += index[key.chunk].size
        }
        return (kind == .replay ? Self.gathered(keys) : keys, total)
    }

    /// The same chunks in the same order, except that neighbours are put together, so that they are fetched together.
    static func gathered(_ keys: [ChunkKey]) -> [ChunkKey] {
        var left = Set(keys)
        var out: [ChunkKey] = []
        for key in keys where left.contains(key) {
            var first = key.chunk
            while left.contains(ChunkKey(key.blob, first - 1)) { first -= 1 }
            while left.remove(ChunkKey(key.blob, first)) != nil {
                out.append(ChunkKey(key.blob, first))
                first += 1
            }
        }
        return out
    }
}
