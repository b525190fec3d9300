import LinuxSystem
import Synchronization

/// The mounts that have died with their FUSE connection, until nothing stands on them any more. Thread-safe.
final class LostMounts: Sendable {
    /// No table shows a process that only has a file open, and a scrape of the metrics should see every loss.
    private static let minMilliseconds: Int = 60_000

    private let state = Mutex((count: UInt64(0), users: [ImageUsers.User](), last: Monotonic.now))

    func note(users: [ImageUsers.User]) {
        state.withLock { $0 = ($0.count + 1, $0.users + users, .now) }
    }

    /// It returns to 0, as after a restart, once the containers and bind mounts of that time are gone.
    var count: UInt64 {
        state.withLock { state in
            while state.users.last?.remains == false { state.users.removeLast() }
            if state.users.isEmpty, Monotonic.now.milliseconds(since: state.last) >= Self.minMilliseconds {
                state.count = 0
            }
            return state.count
        }
    }
}
