import Synchronization

/// The lock that is held while images are changed. Its value is true once this process is about to end.
final class ImageTurn: Sendable {
    private let isStopping = Mutex(false)
    /// The threads that hold it or wait for it.
    private let users = Atomic<Int>(0)

    var isFree: Bool { users.load(ordering: .relaxed) == 0 }
    /// Whether a thread waits for the owner, so that optional work should end.
    var isContended: Bool { users.load(ordering: .relaxed) > 1 }

    func withLock<Result, Failure: Error>(
        _ body: (inout sending Bool) throws(Failure) -> sending Result
    ) throws(Failure) -> sending Result {
        users.wrappingAdd(1, ordering: .relaxed)
        defer { users.wrappingSubtract(1, ordering: .relaxed) }
        return try isStopping.withLock(body)
    }
}
