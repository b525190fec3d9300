import DequeModule
import LinuxSystem

/// A few threads for blocking work, since disk and socket calls must not run on Swift's cooperative pool. Thread-safe.
package final class WorkQueue: Sendable {
    private struct State {
        var jobs: Deque<@Sendable () -> Void> = []
        var isStopped = false
    }

    private let state = Monitor(State())

    /// Starts the threads.
    package init(_ name: String, threads: Int) throws(SystemError) {
        let state = self.state
        for number in 0..<threads { try Thread.start("\(name)\(number)") { Self.work(state) } }
    }

    deinit { stop() }

    /// Ends the threads after the queued work.
    package func stop() { state.update { $0.isStopped = true } }

    /// Queues work. After `stop` it is dropped.
    package func post(_ job: @escaping @Sendable () -> Void) {
        state.update { state in
            if !state.isStopped { state.jobs.append(job) }
        }
    }

    /// Runs `body` on one of the threads.
    package func run<Value: Sendable, Failure: Error>(
        _ body: @escaping @Sendable () throws(Failure) -> Value
    ) async throws(Failure) -> Value {
        let result: Result<Value, Failure> = await withCheckedContinuation { continuation in
            let job: @Sendable () -> Void = { continuation.resume(returning: Result(catching: body)) }
            let isAccepted = state.update { state in
                if !state.isStopped { state.jobs.append(job) }
                return !state.isStopped
            }
            // While the agent ends, its last steps run on the caller's thread, since the queue has none left.
            if !isAccepted { job() }
        }
        return try result.get()
    }

    private static func work(_ state: Monitor<State>) {
        while true {
            let job: (@Sendable () -> Void)?? = state.wait { state in
                if let job = state.jobs.popFirst() { return .some(job) }
                return state.isStopped ? .some(nil) : nil
            }
            guard let job, let job else { return }
            job()
        }
    }
}
