import Synchronization

/// Shares threads among requesters. The requester with the fewest running jobs gets the next thread, and one that has a
/// thread never takes the last.
final class FairPool<Requester: Hashable & Sendable>: Sendable {
    private struct Job {
        let requester: Requester
        let run: @Sendable () -> Void
    }

    private struct State {
        var free: Int
        var waiting: [Job] = []
        var running: [Requester: Int] = [:]

        mutating func take() -> Job? {
            guard free > 0 else { return nil }
            let shares: [Int] = waiting.map { running[$0.requester] ?? 0 }
            guard let least: Int = shares.min(), least == 0 || free > 1, let index: Int = shares.firstIndex(of: least)
            else { return nil }
            free -= 1
            running[waiting[index].requester] = least + 1
            return waiting.remove(at: index)
        }

        mutating func end(_ job: Job) {
            free += 1
            running[job.requester] = running[job.requester].flatMap { $0 > 1 ? $0 - 1 : nil }
        }
    }

    private let pool: WorkerPool
    private let state: Mutex<State>

    init(_ name: String, threads: Int) {
        pool = WorkerPool(name, threads: 0...threads, capacity: threads)
        state = Mutex(State(free: threads))
    }

    func add(for requester: Requester, _ job: @escaping @Sendable () -> Void) {
        state.withLock { $0.waiting.append(Job(requester: requester, run: job)) }
        startJobs()
    }

    private func startJobs() {
        while let job: Job = state.withLock({ $0.take() }) {
            pool.add { [self] _ in
                job.run()
                state.withLock { $0.end(job) }
                startJobs()
            }
        }
    }
}
