import AgentTelemetry
import ChunkResolution
import Synchronization

/// The arena's slots, which the transfer thread, the decoders and the engine share, and the ranges that wait for one.
/// Thread-safe.
final class Slots: Sendable {
    private struct State {
        var pool: SlotPool
        /// Ranges that have to wait, by their number.
        var waiting: [UInt64: SourceExchange.Resume] = [:]
        /// For each slot that chunkgate was told of, the time when its bytes had come.
        var arrivals: [UInt32: Duration] = [:]
        /// Whether readers wait anywhere. Background fetches rest then.
        var isDemandPending = false
    }

    private let state: Mutex<State>

    init(_ limits: SlotPool.Limits) { state = Mutex(State(pool: SlotPool(limits))) }

    /// Takes a slot for the range. Nil when there is none: the transfer is resumed when it is worth asking again.
    func take(
        _ size: Int, _ rank: FetchRank, from source: FetchSource, range: UInt64, resume: @escaping SourceExchange.Resume
    ) -> UInt32? {
        state.withLock { state in
            if !(rank == .background && state.isDemandPending),
                let slot = state.pool.take(size, rank, from: source)
            {
                return slot
            }
            state.waiting[range] = resume
            return nil
        }
    }

    var isIdle: Bool { state.withLock { $0.pool.isIdle } }

    func markSent(_ slot: UInt32, connection: UInt64, from source: FetchSource) {
        let now = SpanRecorder.now
        state.withLock { state in
            state.pool.markSent(slot, connection: connection, from: source)
            state.arrivals[slot] = now
        }
    }

    /// Frees a slot. Returns the source of its bytes, and the time when all of them were here.
    @discardableResult
    func giveBack(_ slot: UInt32, connection: UInt64) -> (source: FetchSource?, arrived: Duration)? {
        changing { state in
            let source = state.pool.giveBack(slot, connection: connection)
            return state.arrivals.removeValue(forKey: slot).map { (source, $0) }
        }
    }

    func abandon(_ slot: UInt32) { changing { $0.pool.abandon(slot) } }

    func reclaim(connection: UInt64) {
        changing { state in
            state.pool.reclaim(connection: connection)
            state.arrivals = [:]
        }
    }

    func setDemandPending(_ isPending: Bool) {
        let wasPending: Bool = state.withLock { exchange(&$0.isDemandPending, with: isPending) }
        if wasPending && !isPending { changing { _ in } }
    }

    /// Lets a range ask again because its rank has changed, although no slot was freed.
    func wake(range: UInt64) { state.withLock { $0.waiting.removeValue(forKey: range) }?() }

    func forget(range: UInt64) { state.withLock { $0.waiting[range] = nil } }

    /// Changes the pool, and lets all waiting ranges ask again since there may be room. They are a dozen at most.
    @discardableResult
    private func changing<Result: Sendable>(_ body: (inout State) -> Result) -> Result {
        let (result, waiting) = state.withLock { state in (body(&state), exchange(&state.waiting, with: [:])) }
        for resume in waiting.values { resume() }
        return result
    }
}
