import ChunkCore
import FetchScheduling
import Glibc
import LinuxSystem
import Synchronization

/// The traces of this node. Ended spans go in, and `chunkctl spans` reads them. Thread-safe; never blocks for long.
package final class SpanRecorder: Sendable {
    private let ring: Mutex<TraceRing>
    private let random: Mutex<SplitMix64>

    package init(limits: TraceRing.Limits = TraceRing.Limits()) {
        ring = Mutex(TraceRing(limits: limits))
        random = Mutex(SplitMix64(seed: Self.seed()))
    }

    /// A seed for ids. It is no secret, but must be unique in the cluster.
    package static func seed() -> UInt64 { UInt64.random(in: .min ... .max) }

    /// The clock of all spans: monotonic, since boot.
    package static var now: Duration { .nanoseconds(Int64(clamping: Monotonic.now.nanoseconds)) }

    package func spanID() -> SpanID { random.withLock { SpanID(using: &$0) } }

    /// Adds spans that have ended.
    package func add(_ ended: [SpanTracker.Ended]) {
        guard !ended.isEmpty else { return }
        ring.withLock { ring in
            for trace in ended { ring.add(trace.spans, of: trace.trace) }
        }
    }

    /// One trace, the slowest ones, or all.
    package func traces(_ id: TraceID?, slowest: Int?) -> [Trace] {
        ring.withLock { ring in
            if let id { return ring[id].map { [$0] } ?? [] }
            if let slowest { return ring.slowest(slowest) }
            return ring.traces
        }
    }

    /// The difference between `now` and nanoseconds since 1970.
    package static func unixOffset() -> Int64 {
        WallClock.nanoseconds - now.wholeNanoseconds
    }
}

extension Duration {
    /// Whole nanoseconds, limited to the range of `Int64`.
    package var wholeNanoseconds: Int64 { Int64(clamping: attoseconds / 1_000_000_000) }
}
