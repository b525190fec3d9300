import LinuxSystem
import Synchronization

/// A command of another thread to the transfer thread.
enum TransferCommand: Sendable {
    case submit(Submission)
    case resume(UInt64)
    case cancel(UInt64)
    /// The look-up of a name has ended. The exchange with this id waits for it, or has waited for it.
    case named(UInt64, String, Result<[String], NameError>)
}

/// One exchange on its way to the transfer thread.
struct Submission: Sendable {
    let id: UInt64
    let request: TransferRequest
    let sink: TransferSink
    let submitted: UInt64
    let lane: ConnectionBudget.Lane
    /// Called exactly once, on any thread.
    let complete: @Sendable (Result<TransferResult, TransferError>) -> Void

    /// Completes an exchange that has not reached a transfer thread.
    func fail(_ code: TransferError.Code, _ why: String) {
        complete(.failure(TransferError(code, "\(request.method.rawValue) \(lane.origin): \(why)")))
    }
}

/// Commands for the transfer thread, and the means to wake it. Safe from any thread.
final class Mailbox: Sendable {
    private struct State {
        var commands: [TransferCommand] = []
        var isStopping = false
        /// False once the thread has answered its last exchange.
        var isOpen = true
        var stopWaiters: [CheckedContinuation<Void, Never>] = []
    }

    private let state = Mutex(State())
    let wakeUp: WakeUp

    init() throws(SystemError) { wakeUp = try WakeUp() }

    /// Gives the thread a command, unless it is ending.
    func post(_ command: TransferCommand) {
        state.withLock { state in
            guard state.isOpen, !state.isStopping else { return }
            state.commands.append(command)
            // One wake-up is enough for any number of commands taken together.
            if state.commands.count == 1 { wakeUp.signal() }
        }
    }

    /// Asks the thread to end.
    func stop() {
        state.withLock { state in
            guard state.isOpen, !state.isStopping else { return }
            state.isStopping = true
            wakeUp.signal()
        }
    }

    /// Waits until the thread has ended and every exchange is answered.
    func stopped() async {
        await withCheckedContinuation { (waiter: CheckedContinuation<Void, Never>) in
            let isDone = state.withLock { state in
                if state.isOpen { state.stopWaiters.append(waiter) }
                return !state.isOpen
            }
            if isDone { waiter.resume() }
        }
    }

    /// Takes all commands. Transfer thread only.
    func take() -> (commands: [TransferCommand], isStopping: Bool) {
        state.withLock { state in
            if !state.commands.isEmpty { wakeUp.clear() }
            defer { state.commands = [] }
            return (state.commands, state.isStopping)
        }
    }

    /// Closes the mailbox: further commands are dropped. Transfer thread only.
    func close() {
        let waiters = state.withLock { state in
            state.isOpen = false
            defer { state.stopWaiters = [] }
            return state.stopWaiters
        }
        for waiter in waiters { waiter.resume() }
    }
}
