/// A `SlotPool` and the ranges that wait for it. Free slots are handed to them, the highest rank and then the oldest
/// range first. So a transfer is resumed only when it can go on, and a sequential reader's next chunks come first.
/// A value; the shell guards it.
package struct SlotQueue: Sendable {
    /// The slot that a range needs for its next chunk.
    package struct Request: Sendable {
        package let range: UInt64
        package let size: Int
        /// The size of the compressed chunk, if that is buffered until it is decoded into the slot.
        package let frameSize: Int
        package let rank: FetchRank
        package let source: FetchSource
        /// See `RangePlan.yieldsToReaders`.
        package let yieldsToReaders: Bool

        package init(
            range: UInt64, size: Int, frameSize: Int = 0, rank: FetchRank, source: FetchSource,
            yieldsToReaders: Bool = false
        ) {
            self.range = range
            self.size = size
            self.frameSize = frameSize
            self.rank = rank
            self.source = source
            self.yieldsToReaders = yieldsToReaders
        }
    }

    /// Call `grant` after a change of either.
    package var pool: SlotPool
    package var isDemandPending: Bool = false
    /// In the order in which they are served.
    private var waiting: [Request] = []
    /// Slots that their ranges have not collected yet.
    private var granted: [UInt64: UInt32] = [:]

    package init(_ limits: SlotPool.Limits) { pool = SlotPool(limits) }

    /// Nil when the range has to wait until `grant` names it, and then ask again.
    package mutating func take(_ request: Request) -> UInt32? {
        if let slot: UInt32 = granted.removeValue(forKey: request.range) { return slot }
        waiting.removeAll { $0.range == request.range }
        if let slot: UInt32 = takeFromPool(request) { return slot }
        let place: Int? = waiting.firstIndex { ($0.rank, $0.range) > (request.rank, request.range) }
        waiting.insert(request, at: place ?? waiting.count)
        return nil
    }

    /// Hands out free slots, and returns the ranges that got one. Their data is usually in the socket already and
    /// joins the gate's backlog at once, so only as many go on as the backlog has room for. Without a backlog no
    /// further verdict is certain to come, so all do.
    package mutating func grant() -> [UInt64] {
        var room: Int = pool.hasBacklog ? pool.backlogRoom : .max
        var ranges: [UInt64] = []
        for request in waiting {
            guard room > 0 || request.rank == .demand else { break }
            guard let slot: UInt32 = takeFromPool(request) else { continue }
            granted[request.range] = slot
            ranges.append(request.range)
            room -= request.size
        }
        if !ranges.isEmpty { waiting.removeAll { granted[$0.range] != nil } }
        return ranges
    }

    /// Forgets a range that has ended, and frees the slot that it has not collected.
    package mutating func forget(range: UInt64) {
        waiting.removeAll { $0.range == range }
        if let slot: UInt32 = granted.removeValue(forKey: range) { pool.abandon(slot) }
    }

    private mutating func takeFromPool(_ request: Request) -> UInt32? {
        if isDemandPending, request.yieldsToReaders, request.rank != .demand { return nil }
        return pool.take(request.size, request.rank, from: request.source, frameSize: request.frameSize)
    }
}
