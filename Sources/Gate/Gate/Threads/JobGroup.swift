import LinuxSystem

/// Jobs that one thread hands to a pool and then waits for. That thread runs the jobs which no other has begun, so a
/// busy pool never delays it.
final class JobGroup: Sendable {
    private struct State {
        var waiting: [@Sendable () -> Void] = []
        var running: Int = 0
    }

    private let pool: WorkerPool
    private let state: Monitor<State> = Monitor(State())

    init(in pool: WorkerPool) { self.pool = pool }

    func add(_ job: @escaping @Sendable () -> Void) {
        state.withLock { $0.waiting.append(job) }
        pool.add { [self] _ in _ = runNext() }
    }

    /// Returns when all jobs are done.
    func wait() {
        while runNext() {}
        _ = state.wait { $0.running == 0 ? true : nil }
    }

    private func runNext() -> Bool {
        let job: (@Sendable () -> Void)? = state.withLock { state in
            guard !state.waiting.isEmpty else { return nil }
            state.running += 1
            return state.waiting.removeFirst()
        }
        guard let job else { return false }
        job()
        state.update { $0.running -= 1 }
        return true
    }
}
