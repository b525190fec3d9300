import Synchronization

/// Joins the items that arrive while a pool is busy into one job. No item waits for others: a batch takes items only
/// until a thread is free for it.
final class JobBatches<Item: Sendable>: Sendable {
    typealias Work = @Sendable ([Item], _ buffer: UnsafeMutableRawBufferPointer) -> Void

    private struct State {
        /// The batches that no thread has started, by number.
        var waiting: [Int: (items: [Item], bytes: Int)] = [:]
        var last: Int = 0
    }

    private let pool: WorkerPool
    private let isUrgent: Bool
    private let maxCount: Int
    private let state: Mutex<State> = Mutex(State())

    init(in pool: WorkerPool, isUrgent: Bool, maxCount: Int) {
        (self.pool, self.isUrgent, self.maxCount) = (pool, isUrgent, maxCount)
    }

    /// False when the pool is full. A batch runs the `work` of its first item.
    /// - Parameter bytes: what the item needs of a thread's buffer. An item that exceeds the buffer runs alone.
    func add(_ item: Item, bytes: Int, _ work: @escaping Work) -> Bool {
        guard maxCount > 1, pool.isSaturated else { return pool.add(isUrgent: isUrgent) { work([item], $0) } }
        return state.withLock { state in
            if let open = state.waiting[state.last], open.items.count < maxCount, open.bytes + bytes <= pool.bufferSize
            {
                state.waiting[state.last] = (open.items + [item], open.bytes + bytes)
                return true
            }
            let number: Int = state.last + 1
            guard pool.add(isUrgent: isUrgent, { [self] in work(take(number), $0) }) else { return false }
            (state.waiting[number], state.last) = (([item], bytes), number)
            return true
        }
    }

    private func take(_ number: Int) -> [Item] {
        state.withLock { $0.waiting.removeValue(forKey: number)?.items ?? [] }
    }
}
