import AgentTelemetry
import FetchScheduling
import Synchronization

/// The arena's slots, which the transfer thread, the decoders and the engine share, and the ranges that wait for one.
/// Thread-safe.
final class Slots: Sendable {
    private struct State {
        var queue: SlotQueue
        /// Ranges that have to wait, by their number.
        var waiting: [UInt64: SourceExchange.Resume] = [:]
        /// For each slot that chunkgate was told of, the time when its bytes had come.
        var arrivals: [UInt32: Duration] = [:]
    }

    private let state: Mutex<State>
    private let arena: Arena

    init(_ limits: SlotPool.Limits, in arena: Arena) {
        state = Mutex(State(queue: SlotQueue(limits)))
        self.arena = arena
    }

    /// Takes a slot for a range. Nil when there is none: the transfer is resumed when it is worth asking again.
    func take(_ request: SlotQueue.Request, resume: @escaping SourceExchange.Resume) -> UInt32? {
        state.withLock { state in
            let slot: UInt32? = state.queue.take(request)
            state.waiting[request.range] = slot == nil ? resume : nil
            return slot
        }
    }

    func markDecoding(_ slot: UInt32) { state.withLock { $0.queue.pool.markDecoding(slot) } }

    /// Gives all pages back. No slot may be in use.
    func empty() {
        state.withLock { $0.queue.pool.noteEmptied() }
        arena.release()
    }

    var isIdle: Bool { state.withLock { $0.queue.pool.isIdle } }

    func markSent(_ slot: UInt32, connection: UInt64, from source: FetchSource) {
        let now = SpanRecorder.now
        state.withLock { state in
            state.queue.pool.markSent(slot, connection: connection, from: source)
            state.arrivals[slot] = now
        }
    }

    /// Frees a slot. Returns the source of its bytes, and the time when all of them were here.
    @discardableResult
    func giveBack(_ slot: UInt32, connection: UInt64) -> (source: FetchSource?, arrived: Duration)? {
        changing { state in
            let source = state.queue.pool.giveBack(slot, connection: connection)
            return state.arrivals.removeValue(forKey: slot).map { (source, $0) }
        }
    }

    func abandon(_ slot: UInt32) { changing { $0.queue.pool.abandon(slot) } }

    func reclaim(connection: UInt64) {
        changing { state in
            state.queue.pool.reclaim(connection: connection)
            state.arrivals = [:]
        }
    }

    func setDemandPending(_ isPending: Bool) {
        let wasPending: Bool = state.withLock { exchange(&$0.queue.isDemandPending, with: isPending) }
        if wasPending && !isPending { changing { _ in } }
    }

    /// Lets a range ask again because its rank has changed, although no slot was freed.
    func wake(range: UInt64) { state.withLock { $0.waiting.removeValue(forKey: range) }?() }

    func forget(range: UInt64) {
        changing { state in
            state.waiting[range] = nil
            state.queue.forget(range: range)
        }
    }

    /// Changes the pool, and resumes the ranges that get a slot.
    @discardableResult
    private func changing<Result: Sendable>(_ body: (inout State) -> Result) -> Result {
        let (result, resumed) = state.withLock { state -> (Result, [SourceExchange.Resume]) in
            let result: Result = body(&state)
            // This happens under the lock, before another range can write to the slot.
            for slot in exchange(&state.queue.pool.surplus, with: []) { arena.release(slot: slot) }
            return (result, state.queue.grant().compactMap { state.waiting.removeValue(forKey: $0) })
        }
        for resume in resumed { resume() }
        return result
    }
}
