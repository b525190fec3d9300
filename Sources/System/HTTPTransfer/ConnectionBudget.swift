import DequeModule

/// Decides which exchanges may start. At most a fixed number run at once per origin and priority; the rest wait in
/// order.
///
/// The priorities of an origin have separate budgets, so on-demand exchanges never wait for others. Pure
/// value; `TransferDispatcher` owns it. Work per call is O(1), except for `remove`, which is O(waiting in the lane).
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
        var waiting: Deque<UInt64> = []

        var isIdle: Bool { active == 0 && waiting.isEmpty }
    }

    private let limits: TransferLimits
    private var lanes: [Lane: State] = [:]
    /// Ids waiting in all lanes.
    private(set) var waitingCount = 0

    package init(limits: TransferLimits) { self.limits = limits }

    /// True when no exchange runs or waits.
    var isIdle: Bool { lanes.isEmpty }

    /// Puts an id at the end of its lane; false when `maxQueued` ids wait already.
    package mutating func enqueue(_ id: UInt64, _ lane: Lane) -> Bool {
        guard waitingCount < limits.maxQueued else { return false }
        lanes[lane, default: State()].waiting.append(id)
        waitingCount += 1
        return true
    }

    /// Takes the next id of a lane that may start now, and counts it as running; nil when none waits or the budget is
    /// used up.
    package mutating func start(_ lane: Lane) -> UInt64? {
        guard var state = lanes[lane], state.active < limits.budget(lane.priority), let id = state.waiting.popFirst()
        else {
            return nil
        }
        state.active += 1
        waitingCount -= 1
        lanes[lane] = state
        return id
    }

    /// A running exchange of the lane has ended.
    package mutating func finish(_ lane: Lane) {
        guard var state = lanes[lane], state.active > 0 else { return }
        state.active -= 1
        lanes[lane] = state.isIdle ? nil : state
    }

    /// Takes a waiting id out; false when it does not wait (it runs, or has ended).
    package mutating func remove(_ id: UInt64, _ lane: Lane) -> Bool {
        guard var state = lanes[lane], let index = state.waiting.firstIndex(of: id) else {
            return false
        }
        state.waiting.remove(at: index)
        waitingCount -= 1
        lanes[lane] = state.isIdle ? nil : state
        return true
    }
}
