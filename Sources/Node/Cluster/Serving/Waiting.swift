import Catalogue
import ChunkCore
import Concurrency
import Synchronization

/// Requests of peers that wait for a chunk or a part that this node is fetching. A value.
struct Waiting {
    /// The awaited chunk or part.
    enum Goal: Hashable {
        case chunk(BlobKey, Int)
        /// Any part under this ID.
        case parts(WireID)
    }

    struct Waiter {
        let id: UInt64
        let resume: @Sendable () -> Void
    }

    /// Limit of requests that wait at once.
    static let maxWaiters = 4096

    private var waiters: [Goal: [Waiter]] = [:]
    private(set) var count = 0
    private var next: UInt64 = 1

    /// Adds a waiter and returns its number. Nil when there are too many.
    mutating func add(_ goal: Goal, _ resume: @escaping @Sendable () -> Void) -> UInt64? {
        guard count < Self.maxWaiters else { return nil }
        count += 1
        next += 1
        waiters[goal, default: []].append(Waiter(id: next, resume: resume))
        return next
    }

    /// Removes all waiters for a goal. The caller resumes them without holding the lock.
    mutating func take(_ goal: Goal) -> [Waiter] {
        let taken = waiters.removeValue(forKey: goal) ?? []
        count -= taken.count
        return taken
    }

    /// Removes all waiters for chunks of these blobs.
    mutating func take(_ keys: [BlobKey]) -> [Waiter] {
        waiters.keys.filter { if case .chunk(let key, _) = $0 { keys.contains(key) } else { false } }.flatMap {
            take($0)
        }
    }

    /// Removes one waiter. Nil when it was resumed before.
    mutating func take(_ goal: Goal, _ id: UInt64) -> Waiter? {
        guard let at = waiters[goal]?.firstIndex(where: { $0.id == id }) else { return nil }
        count -= 1
        let waiter = waiters[goal]?.remove(at: at)
        if waiters[goal]?.isEmpty == true { waiters[goal] = nil }
        return waiter
    }
}

/// Suspends requests of peers until their goal is reached or given up. Thread-safe.
final class WaitingRoom: Sendable {
    /// Time after which a request has to come again when too many are waiting.
    static let overloadPause: Duration = .seconds(1)

    let waiting: Mutex<Waiting> = Mutex(Waiting())

    /// Waits until the goal was reached or given up, or the time is over. Does not wait if `isWorthIt` is false.
    /// Returns false when too many requests are waiting already. Repeating the request at once does not help then.
    func wait(for goal: Waiting.Goal, atMost time: Duration, ifStill isWorthIt: () -> Bool) async -> Bool {
        let signal: Signal = Signal()
        let generation: UInt64 = signal.generation
        // The condition is checked after the waiter is added, so that no change in between is missed.
        guard let id = waiting.withLock({ $0.add(goal) { signal.wake() } }) else { return !isWorthIt() }
        defer { _ = waiting.withLock { $0.take(goal, id) } }
        if isWorthIt() { await signal.wait(after: generation, atMost: max(.zero, time)) }
        return true
    }

    /// Resumes the requests that wait for a goal. Call it after the change that they wait for.
    func wake(_ goal: Waiting.Goal) { for waiter in waiting.withLock({ $0.take(goal) }) { waiter.resume() } }

    func wake(chunksOf blobs: [BlobKey]) { for waiter in waiting.withLock({ $0.take(blobs) }) { waiter.resume() } }
}
