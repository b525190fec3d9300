import Concurrency
import Synchronization

/// One task's claim to a zstd window above 128 MiB. A few kilobytes of input can fill 512 MiB, so a process has two such
/// windows, and a repository at most one. A claim that was granted lasts as long as this object. Thread-safe.
package final class LargeWindow: Sendable {
    /// The bytes are not at fault.
    package struct Unavailable: Error, CustomStringConvertible {
        package let description: String = "other layers use the zstd windows above 128 MiB: try again"
    }

    private static let count: Int = 2
    /// The repositories of the granted claims.
    private static let granted: Mutex<[ObjectIdentifier: String?]> = Mutex([:])
    private static let freed = Signal()

    private let repository: String?

    /// - Parameter repository: nil if the claim is a requester of its own.
    package init(for repository: String?) { self.repository = repository }

    deinit {
        let id = ObjectIdentifier(self)
        if Self.granted.withLock({ $0.removeValue(forKey: id) }) != nil { Self.freed.wake() }
    }

    /// Runs `body`. If that is refused a window, it runs again once the claim is granted. So nothing that `body` takes is
    /// occupied during the wait.
    package static func claiming<Value>(for repository: String, _ body: (LargeWindow) async throws -> Value)
        async throws -> Value
    {
        let window = LargeWindow(for: repository)
        do { return try await body(window) } catch is Unavailable {
            guard await freed.wait(until: window.take) else { throw CancellationError() }
            return try await body(window)
        }
    }

    /// Grants the claim if it can, and returns whether it is granted.
    func take() -> Bool {
        Self.granted.withLock { granted in
            if granted.keys.contains(ObjectIdentifier(self)) { return true }
            guard granted.count < Self.count, repository == nil || !granted.values.contains(repository) else {
                return false
            }
            granted.updateValue(repository, forKey: ObjectIdentifier(self))
            return true
        }
    }
}
