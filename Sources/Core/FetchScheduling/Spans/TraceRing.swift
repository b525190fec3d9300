import ChunkCore

import DequeModule

/// The last traces of this node. Slow and failed ones are kept longer. A value without clock or I/O. Use it from one
/// thread at a time.
package struct TraceRing {
    /// Limits of the ring.
    package struct Limits: Sendable {
        /// Maximum number of traces: 512 of about 4 spans of 250 bytes are half a megabyte.
        package var traces = 512
        /// Maximum number of slow or failed traces among them, so that a bad hour does not evict all normal ones.
        package var notable = 384
        /// Maximum number of spans per trace: 512 × 64 × 250 bytes = 8 MiB, if a peer gives all of its requests one
        /// trace.
        package var spansPerTrace = 64
        /// A miss, or an answer to a peer, is slow if it takes at least this long.
        package var slow = Duration.milliseconds(500)

        package init() {}
    }

    package let limits: Limits
    private var kept: [TraceID: Trace] = [:]
    /// Trace ids of each kind in the order of arrival. An entry counts as long as its trace is kept and is still of
    /// that kind.
    private var normal = Deque<TraceID>()
    private var notable = Deque<TraceID>()
    private var notableCount = 0

    /// Number of traces that were evicted.
    package private(set) var evicted: UInt64 = 0

    package init(limits: Limits = Limits()) { self.limits = limits }

    package var count: Int { kept.count }

    /// Adds spans that have ended. A trace may get more of them later.
    package mutating func add(_ spans: [Span], of id: TraceID) {
        guard !spans.isEmpty else { return }
        if kept[id] == nil {
            makeRoom()
            kept[id] = Trace(id: id, spans: [])
            normal.append(id)
        }
        let room = max(0, limits.spansPerTrace - (kept[id]?.spans.count ?? 0))
        let over = max(0, spans.count - room)
        // The span that stands for the whole task comes last and must not be left out.
        kept[id]?.spans += spans.prefix(over == 0 ? spans.count : max(0, room - 1))
        if over > 0, room > 0 { kept[id]?.spans += spans.suffix(1) }
        kept[id]?.dropped += over
        if kept[id]?.isNotable == false, spans.contains(where: isNotable) { promote(id) }
    }

    private func isNotable(_ span: Span) -> Bool { span.isHead && (span.isError || span.duration >= limits.slow) }

    private mutating func promote(_ id: TraceID) {
        if notableCount == limits.notable { evict(notable: true) }
        kept[id]?.isNotable = true
        notableCount += 1
        notable.append(id)
        // The trace's entry in `normal` no longer counts. Evictions drop such entries. If there are too many of them,
        // they are dropped here.
        if normal.count > 4 * limits.traces {
            normal.removeAll { kept[$0]?.isNotable != false }
        }
    }

    private mutating func makeRoom() {
        guard kept.count >= limits.traces else { return }
        evict(notable: notableCount == kept.count)
    }

    /// Evicts the oldest trace of one kind.
    private mutating func evict(notable isNotable: Bool) {
        while let id = isNotable ? notable.popFirst() : normal.popFirst() {
            guard kept[id]?.isNotable == isNotable else { continue }
            kept[id] = nil
            evicted += 1
            if isNotable { notableCount -= 1 }
            return
        }
    }

    // MARK: - Queries

    package subscript(id: TraceID) -> Trace? { kept[id] }

    /// All traces, the one that ended last at the end.
    package var traces: [Trace] {
        kept.values.map { (end: $0.spans.last?.end ?? .zero, trace: $0) }
            .sorted { ($0.end, $0.trace.id.hex) < ($1.end, $1.trace.id.hex) }.map(\.trace)
    }

    /// The `count` traces with the longest durations, the longest first.
    package func slowest(_ count: Int) -> [Trace] {
        let sorted = traces.map { (duration: $0.duration, trace: $0) }.sorted { $0.duration > $1.duration }
        return sorted.prefix(max(0, count)).map(\.trace)
    }
}
