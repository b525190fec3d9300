import ChunkCore
import Concurrency
import FairShare
import Synchronization

/// A bounded set of background tasks, at most one for each digest, which repositories share by `FairShare`. Thread-safe.
final class RepositoryTasks: Sendable {
    private let slots: Int
    private let flights = SingleFlight<Digest, Void>()
    /// The repository of each task. Entries of finished tasks stay until the next `begin`.
    private let repositories = Mutex<[Digest: String]>([:])

    init(slots: Int) { self.slots = slots }

    var running: [Digest: SingleFlight<Digest, Void>.Flight] { flights.running }

    /// Does nothing if the digest has a task, or if the repository gets no slot.
    func begin(_ digest: Digest, of repository: String, _ task: @escaping @Sendable () async -> Void) {
        repositories.withLock { repositories in
            let running = running
            repositories = repositories.filter { running[$0.key] != nil }
            guard FairShare.next(of: [repository], running: Array(repositories.values), slots: slots) != nil else {
                return
            }
            if flights.begin(digest, task).isNew { repositories[digest] = repository }
        }
    }
}
