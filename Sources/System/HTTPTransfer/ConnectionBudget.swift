import DequeModule
import FairShare

/// Decides which exchanges may start. Each origin has a pool of connections per priority, so on-demand exchanges never
/// wait for others. Requesters share a pool by `FairShare`, and the exchanges of one requester start in order.
///
/// Pure value; `TransferDispatcher` owns it. Work per call is O(requesters in the lane), except for `remove`, which is
/// O(waiting in the lane).
package struct ConnectionBudget {
    /// One origin at one priority.
    package struct Lane: Hashable, Sendable {
        let origin: String
        let priority: TransferPriority

        package init(origin: String, priority: TransferPriority) {
            self.origin = origin
            self.priority = priority
        }
    }

    private struct State {
        var active = 0
        /// The running exchanges of each requester.
        var held: [String: Int] = [:]
        /// No queue is empty. One that is served moves to the end, so requesters with equal shares take turns.
        var waiting: [(requester: String, ids: Deque<UInt64>)] = []

        var isIdle: Bool { active == 0 && waiting.isEmpty }
    }

    private let limits: TransferLimits
    private var lanes: [Lane: State] = [:]
    /// Ids waiting in all lanes.
    private(set) var waitingCount = 0
    /// The same for each requester.
    private var queued: [String: Int] = [:]

    package init(limits: TransferLimits) { self.limits = limits }

    /// True when no exchange runs or waits.
    var isIdle: Bool { lanes.isEmpty }

    /// Puts an id at the end of its requester's queue; false when the requester has its share of waiting ids.
    package mutating func enqueue(_ id: UInt64, _ lane: Lane, for requester: String = "") -> Bool {
        guard FairShare.admits(holding: queued[requester] ?? 0, free: 2 * limits.maxQueued - waitingCount) else {
            return false
        }
        if let position: Int = lanes[lane]?.waiting.firstIndex(where: { $0.requester == requester }) {
            lanes[lane]?.waiting[position].ids.append(id)
        } else {
            lanes[lane, default: State()].waiting.append((requester, [id]))
        }
        countWaiting(1, of: requester)
        return true
    }

    private mutating func countWaiting(_ change: Int, of requester: String) {
        waitingCount += change
        let count: Int = queued[requester, default: 0] + change
        queued[requester] = count > 0 ? count : nil
    }

    /// Takes the next id of a lane that may start now, and counts it as running; nil when none waits or the budget is
    /// used up.
    package mutating func start(_ lane: Lane) -> UInt64? {
        guard var state = lanes[lane] else { return nil }
        let shares: [Int] = state.waiting.map { state.held[$0.requester] ?? 0 }
        // A requester may take half of the pool, which is its budget.
        let free: Int = 2 * limits.budget(lane.priority) - state.active
        guard let least: Int = shares.min(), FairShare.admits(holding: least, free: free),
            let position: Int = shares.firstIndex(of: least)
        else { return nil }
        var queue = state.waiting.remove(at: position)
        let id: UInt64 = queue.ids.removeFirst()
        if !queue.ids.isEmpty { state.waiting.append(queue) }
        state.held[queue.requester] = least + 1
        state.active += 1
        countWaiting(-1, of: queue.requester)
        lanes[lane] = state
        return id
    }

    /// A running exchange of the lane has ended. More than one may be able to start then.
    package mutating func finish(_ lane: Lane, for requester: String = "") {
        guard var state = lanes[lane], let held: Int = state.held[requester] else { return }
        state.held[requester] = held > 1 ? held - 1 : nil
        state.active -= 1
        lanes[lane] = state.isIdle ? nil : state
    }

    /// Takes a waiting id out; false when it does not wait (it runs, or has ended).
    package mutating func remove(_ id: UInt64, _ lane: Lane) -> Bool {
        guard var state = lanes[lane], let position: Int = state.waiting.firstIndex(where: { $0.ids.contains(id) })
        else { return false }
        state.waiting[position].ids.removeAll { $0 == id }
        countWaiting(-1, of: state.waiting[position].requester)
        if state.waiting[position].ids.isEmpty { state.waiting.remove(at: position) }
        lanes[lane] = state.isIdle ? nil : state
        return true
    }
}
