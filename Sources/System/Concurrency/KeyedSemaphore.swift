import Synchronization

/// Lets a limited number of tasks run at once, and fewer for each registry, so that a slow one does not stop the others.
/// All others wait.
package final class KeyedSemaphore: Sendable {
    private let taken = Mutex<[String: Int]>([:])
    private let (each, all): (Int, Int)
    private let news = Signal()

    package init(each: Int, all: Int) { (self.each, self.all) = (each, all) }

    package func run<Value: Sendable>(_ registry: String, _ body: () async throws -> Value) async throws -> Value {
        let isMine = await news.wait {
            taken.withLock { taken in
                guard taken[registry] ?? 0 < each, taken.values.reduce(0, +) < all else { return false }
                taken[registry, default: 0] += 1
                return true
            }
        }
        guard isMine else { throw CancellationError() }
        defer {
            taken.withLock { taken in taken[registry] = taken[registry].flatMap { $0 > 1 ? $0 - 1 : nil } }
            news.wake()
        }
        return try await body()
    }
}
