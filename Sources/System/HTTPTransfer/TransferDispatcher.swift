import LinuxSystem
import Synchronization

/// Holds exchanges back until their origin has a free connection, and hands them to the transfer threads, which it
/// starts on demand. Thread-safe. Exchanges are completed outside its lock.
final class TransferDispatcher: Sendable {
    /// What every transfer thread of a client needs.
    struct Setup: Sendable {
        let limits: TransferLimits
        let names: NameResolver
        /// Time without an exchange after which an additional thread ends.
        let threadRest: Duration
    }

    private struct State {
        var budget: ConnectionBudget
        var placement: ThreadPlacement
        var mailboxes: [Int: Mailbox] = [:]
        var waiting: [UInt64: (submission: Submission, timeout: Task<Void, any Error>)] = [:]
        var running: [UInt64: (lane: ConnectionBudget.Lane, requester: String, location: ThreadPlacement.Location)] =
            [:]
        var isStopped: Bool = false
    }

    let setup: Setup
    private let state: Mutex<State>

    /// Starts the first thread. Traps when that fails.
    init(_ setup: Setup, maxThreads: Int) {
        self.setup = setup
        state = Mutex(
            State(budget: ConnectionBudget(limits: setup.limits), placement: ThreadPlacement(maxThreads: maxThreads)))
        do throws(SystemError) {
            let mailbox: Mailbox = try TransferLoop.start(ThreadPlacement.firstThread, self)
            state.withLock { $0.mailboxes[ThreadPlacement.firstThread] = mailbox }
        } catch { fatalError("no thread for HTTP transfers: \(error)") }
    }

    var threads: Int { state.withLock { $0.placement.threads } }

    // MARK: For callers

    func submit(_ submission: Submission) {
        let refusal: TransferError? = state.withLock { state in
            guard !state.isStopped else { return TransferError(.shutDown, "HTTP client is shut down") }
            guard state.waiting[submission.id] == nil, state.running[submission.id] == nil else {
                return TransferError(.invalidRequest, "this control already has an exchange")
            }
            guard state.budget.enqueue(submission.id, submission.lane, for: submission.request.requester) else {
                return TransferError(.tooManyRequests, "too many requests are already queued")
            }
            // No exchange that waited before may start now, so only this one can.
            if state.budget.start(submission.lane) != nil {
                place(submission, &state)
            } else {
                state.waiting[submission.id] = (submission, timeout(of: submission))
                submission.request.onQueued?(true)
            }
            return nil
        }
        if let refusal { submission.complete(.failure(refusal)) }
    }

    func resume(_ id: UInt64) { state.withLock { post(.resume(id), for: id, $0) } }

    func cancel(_ id: UInt64) {
        let waiting: Submission? = state.withLock { state in
            post(.cancel(id), for: id, state)
            return withdraw(id, &state)
        }
        waiting?.fail(.cancelled, "cancelled")
    }

    /// Fails the waiting exchanges and asks the threads to end. Returns the mailboxes of the threads.
    @discardableResult
    func stop() -> [Mailbox] {
        let (waiting, mailboxes): ([Submission], [Mailbox]) = state.withLock { state in
            state.isStopped = true
            return (state.waiting.keys.sorted().compactMap { withdraw($0, &state) }, Array(state.mailboxes.values))
        }
        for submission in waiting { submission.fail(.shutDown, "HTTP client is shut down") }
        for mailbox in mailboxes { mailbox.stop() }
        return mailboxes
    }

    // MARK: For transfer threads

    /// Frees the connection of an exchange for the next of its lane. Call it before the exchange is completed, since its
    /// caller may then use the id again.
    func noteEnded(_ id: UInt64) {
        state.withLock { state in
            guard let (lane, requester, ended) = state.running.removeValue(forKey: id) else { return }
            state.budget.finish(lane, for: requester)
            state.placement.end(ended)
            while let next = state.budget.start(lane), let waiting = state.waiting.removeValue(forKey: next) {
                waiting.timeout.cancel()
                waiting.submission.request.onQueued?(false)
                place(waiting.submission, &state)
            }
        }
    }

    /// Whether an idle thread may end. If so, it gets no more exchanges.
    func retire(_ thread: Int) -> Bool {
        state.withLock { state in
            guard state.placement.retire(thread) else { return false }
            state.mailboxes[thread] = nil
            return true
        }
    }

    // MARK: Under the lock

    private func place(_ submission: Submission, _ state: inout State) {
        var started: Mailbox?
        let location: ThreadPlacement.Location = state.placement.begin(
            submission.lane.origin, isDownload: submission.request.bufferSize == .blob
        ) { thread in
            // Without another thread the existing ones do the work.
            started = try? TransferLoop.start(thread, self)
            return started != nil
        }
        if let started { state.mailboxes[location.thread] = started }
        state.running[submission.id] = (submission.lane, submission.request.requester, location)
        post(.submit(submission), for: submission.id, state)
    }

    private func post(_ command: TransferCommand, for id: UInt64, _ state: State) {
        if let thread = state.running[id]?.location.thread { state.mailboxes[thread]?.post(command) }
    }

    private func withdraw(_ id: UInt64, _ state: inout State) -> Submission? {
        guard let (submission, timeout) = state.waiting.removeValue(forKey: id) else { return nil }
        _ = state.budget.remove(id, submission.lane)
        timeout.cancel()
        submission.request.onQueued?(false)
        return submission
    }

    /// A task that fails an exchange if it is still waiting when its time is over.
    private func timeout(of submission: Submission) -> Task<Void, any Error> {
        Task.detached { [self] in
            var clock: ExchangeClock = ExchangeClock(timeouts: submission.request.timeouts, now: submission.submitted)
            let end: UInt64 = clock.nextCheck
            try await Task.sleep(for: .nanoseconds(end - min(end, Monotonic.now.nanoseconds)))
            let code: TransferError.Code = clock.expired(now: end) ?? .queueTimeout
            // A later exchange may have this id by now. This task was cancelled under the lock in that case.
            let overdue: Submission? = state.withLock { Task.isCancelled ? nil : withdraw(submission.id, &$0) }
            overdue?.fail(code, code.rawValue.replacing("_", with: " "))
        }
    }
}
