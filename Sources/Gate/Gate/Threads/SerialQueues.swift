import LinuxSystem
import Synchronization

/// Runs jobs with the same key one after the other in their order, and jobs with different keys in parallel.
final class SerialQueues<Key: Hashable & Sendable>: Sendable {
    private let pool: WorkerPool
    private let capacity: Int
    /// The jobs that are not done, by key. The first of each key is in the pool.
    private let queues: Mutex<[Key: [WorkerPool.Job]]> = Mutex([:])

    /// `capacity`: limit of jobs that are taken and not done.
    init(_ name: String, threads: Int, capacity: Int, bufferSize: Int = 0) {
        pool = WorkerPool(name, threads: 1...max(1, threads), capacity: capacity, bufferSize: bufferSize)
        self.capacity = capacity
    }

    func start() throws(SystemError) { try pool.start() }

    /// The keys that have a job which is not done.
    var busyKeys: [Key] { queues.withLock { Array($0.keys) } }

    /// Queues a job; false when there is no room.
    func add(_ key: Key, _ job: @escaping WorkerPool.Job) -> Bool {
        let position: Int? = queues.withLock { queues in
            guard queues.values.reduce(0, { $0 + $1.count }) < capacity else { return nil }
            queues[key, default: []].append(job)
            return queues[key]?.count
        }
        if position == 1 { submit(job, of: key) }
        return position != nil
    }

    private func submit(_ job: @escaping WorkerPool.Job, of key: Key) {
        // The pool has room, since it holds at most one job of each key.
        pool.add { [self] buffer in
            job(buffer)
            let next: WorkerPool.Job? = queues.withLock { queues in
                let rest: [WorkerPool.Job] = Array(queues[key, default: []].dropFirst())
                queues[key] = rest.isEmpty ? nil : rest
                return rest.first
            }
            if let next { submit(next, of: key) }
        }
    }
}
