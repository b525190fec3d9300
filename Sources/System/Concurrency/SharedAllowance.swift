import Synchronization

/// A fixed number of units that several users share, first come, first served. Nobody waits for them. Thread-safe.
package final class SharedAllowance: Sendable {
    private let free: Mutex<Int>

    package init(_ units: Int) { free = Mutex(units) }

    /// Changes a user's share from `held` to `wanted`, as far as units are free. Returns the new share.
    package func resize(_ held: Int, to wanted: Int) -> Int {
        free.withLock { free in
            let share: Int = min(wanted, held + free)
            free += held - share
            return share
        }
    }
}
