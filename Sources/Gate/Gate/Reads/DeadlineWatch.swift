import LinuxSystem
import ReadInterception
import Synchronization

/// Denies readers that have waited too long: no reader waits for ever (invariant I4). The thread touches no file, so a
/// frozen cache cannot stop it (docs/internals/kernel.md, law 10).
final class DeadlineWatch: Sendable {
    private static let tickMilliseconds = 250
    private static let firstHeartbeatMilliseconds = 500
    private let deadline: Mutex<ReaderDeadline>
    private let kept: KeptExtension
    private let shards: [Shard]
    private let log: GateLog

    init(_ deadline: ReaderDeadline, kept: KeptExtension, shards: [Shard], log: GateLog) {
        var deadline: ReaderDeadline = deadline
        deadline.extended = kept.read()
        self.deadline = Mutex(deadline)
        self.kept = kept
        self.shards = shards
        self.log = log
    }

    func start() throws(SystemError) {
        try Thread.start("deadlines") { [self] in
            let never = Monitor(())
            while true {
                // Readers are denied before the first pause. So even a worker that dies soon has denied the readers
                // that were overdue when it started.
                denyOverdue(at: .now)
                _ = never.wait(until: Monotonic.now.adding(milliseconds: Self.tickMilliseconds)) { _ -> Bool? in nil }
            }
        }
    }

    func agentArrived(sendsHeartbeats: Bool) {
        deadline.withLock { $0.agentArrived(at: .now) }
        // A chunkd whose fetch engine is stuck still connects to a new worker.
        if sendsHeartbeats { noteHeartbeat(nextWithin: Self.firstHeartbeatMilliseconds) }
    }

    func agentLeft() { deadline.withLock { $0.agentLeft() } }

    func noteHeartbeat(nextWithin milliseconds: Int) {
        deadline.withLock { $0.noteHeartbeat(at: .now, nextWithin: milliseconds) }
    }

    /// Lets readers wait `to` milliseconds. Returns the reason for a refusal. A deadline that is not the one in chunkd's
    /// configuration was given to chunkgate itself, and stays in force.
    func extend(from: Int, to: Int) -> String? {
        let own: Int = deadline.withLock { $0.connectedMilliseconds }
        guard from == own else { return "its --deadline is \(own)ms, and chunkd's configuration says \(from)ms" }
        guard to <= ReaderDeadline.Extension.maxMilliseconds else { return "\(to)ms is more than an hour" }
        let extended: ReaderDeadline.Extension = ReaderDeadline.Extension(at: .now, milliseconds: to)
        deadline.withLock { $0.extended = extended }
        do throws(SystemError) { try kept.write(extended) } catch {
            log.log(.warning, "the extended deadline would not outlast this process", ["error": "\(error)"])
        }
        return nil
    }

    private func denyOverdue(at now: Monotonic) {
        let (cutoff, isPresent) = deadline.withLock { ($0.cutoff(at: now), $0.isAgentPresent(at: now)) }
        let denied = shards.reduce(0) { $0 + $1.denyOverdue(parkedBefore: cutoff, now: now) }
        guard denied > 0 else { return }
        log.log(
            .error, "reads denied: no data within the deadline",
            ["readers": "\(denied)", "chunkd": isPresent ? "connected" : "away"])
    }
}
