import DequeModule
import LinuxSystem

/// Threads for blocking or long work, which must not run on Swift's cooperative pool. Thread-safe.
///
/// One thread is always there. Others start while jobs wait, and end when they have been idle for a while.
package final class WorkQueue: Sendable {
    private typealias Job = @Sendable () -> Void

    private struct State {
        var jobs: Deque<Job> = []
        var threads: Int = 0
        /// Threads that are running a job.
        var busy: Int = 0
        var isStopped = false
    }

    private let name: String
    private let maxThreads: Int
    private let restMilliseconds: Int
    private let state = Monitor(State())

    /// Starts the first of at most `threads` threads. With one thread, jobs run in order.
    /// - Parameter restMilliseconds: idle time after which an additional thread ends.
    package init(_ name: String, threads: Int, restMilliseconds: Int = 10_000) throws(SystemError) {
        (self.name, maxThreads, self.restMilliseconds) = (name, threads, restMilliseconds)
        guard threads > 0 else { return }
        state.withLock { $0.threads = 1 }
        try Thread.start("\(name)0") { [state] in Self.work(state, restMilliseconds: nil) }.detach()
    }

    deinit { stop() }

    /// The number of threads at present.
    package var threads: Int { state.withLock { $0.threads } }

    /// Ends the threads after the queued work.
    package func stop() { state.update { $0.isStopped = true } }

    /// Queues work. After `stop` it is dropped.
    package func post(_ job: @escaping @Sendable () -> Void) { _ = enqueue(job) }

    /// Runs `body` on one of the threads.
    package func run<Value: Sendable, Failure: Error>(
        _ body: @escaping @Sendable () throws(Failure) -> Value
    ) async throws(Failure) -> Value {
        let result: Result<Value, Failure> = await withCheckedContinuation { continuation in
            let job: @Sendable () -> Void = { continuation.resume(returning: Result(catching: body)) }
            // While the agent ends, its last steps run on the caller's thread, since the queue has none left.
            if !enqueue(job) { job() }
        }
        return try result.get()
    }

    /// False after `stop`.
    private func enqueue(_ job: @escaping Job) -> Bool {
        let (isAccepted, number): (Bool, Int?) = state.withLock { state in
            guard !state.isStopped else { return (false, nil) }
            state.jobs.append(job)
            guard state.jobs.count > state.threads - state.busy, state.threads < maxThreads else { return (true, nil) }
            state.threads += 1
            return (true, state.threads - 1)
        }
        state.wakeOne()
        guard let number else { return isAccepted }
        do throws(SystemError) {
            try Thread.start("\(name)\(number)") { [state, restMilliseconds] in
                Self.work(state, restMilliseconds: restMilliseconds)
                // The burst of work is over.
                if state.withLock({ $0.threads == 1 }) { Heap.trim() }
            }.detach()
        } catch {
            // The other threads do the job.
            state.withLock { $0.threads -= 1 }
        }
        return true
    }

    /// Runs jobs until the queue is stopped, or none has come for `restMilliseconds`.
    private static func work(_ state: Monitor<State>, restMilliseconds: Int?) {
        while true {
            let end: Monotonic? = restMilliseconds.map { Monotonic.now.adding(milliseconds: $0) }
            let job: Job?? = state.wait(until: end) { state in
                if let job = state.jobs.popFirst() {
                    state.busy += 1
                    return .some(job)
                }
                guard state.isStopped || end.map({ $0 <= .now }) == true else { return nil }
                state.threads -= 1
                return .some(nil)
            }
            guard let job, let job else { return }
            job()
            state.withLock { $0.busy -= 1 }
        }
    }
}
