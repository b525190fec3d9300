import FairShare
import Synchronization

/// Lets a limited number of tasks run at once, and fewer for each key, such as a repository. All others wait. The keys
/// share the total by `FairShare`, unless `each` allows one key all of it.
package final class KeyedSemaphore: Sendable {
    private let taken = Mutex<[String: Int]>([:])
    private let (each, all): (Int, Int)
    private let news = Signal()

    package init(each: Int, all: Int) { (self.each, self.all) = (each, all) }

    package func run<Value: Sendable>(_ registry: String, _ body: () async throws -> Value) async throws -> Value {
        let isMine = await news.wait {
            taken.withLock { taken in
                let held: Int = taken[registry] ?? 0
                let free: Int = all - taken.values.reduce(0, +)
                guard held < each, FairShare.admits(holding: each < all ? held : 0, free: free) else { return false }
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
