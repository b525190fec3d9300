import LinuxSystem
import Logging
import Snapshotter
import Synchronization

/// Follows the agent, and does in containerd what its presence or absence calls for. Thread-safe.
final class AgentGuard: Sendable {
    private let probe: AgentProbe
    private let refusals: RefusalClient
    private let absence: AgentAbsence
    private let containerd: String
    private let logger: Logger
    private let watch: Mutex<AgentWatch>

    init(controlSocket: String, absence: AgentAbsence, limit: Duration, containerd: String, logger: Logger) {
        probe = AgentProbe(path: controlSocket)
        refusals = RefusalClient(controlSocket: controlSocket)
        (self.absence, self.containerd, self.logger) = (absence, containerd, logger)
        watch = Mutex(AgentWatch(limit: limit))
    }

    /// Runs until it is cancelled.
    func followAgent() async throws {
        let start = ContinuousClock.now
        var declaring = FailureLog("cannot tell chunksnap that chunkd is absent", logger)
        while true {
            let hasAnswered = await probe.reaction() == .answered
            let (before, after) = watch.withLock { watch in
                let before = watch.condition
                watch.observe(hasAnswered: hasAnswered, now: .now - start)
                return (before, watch)
            }
            if after.condition == .absent {
                do throws(SystemError) { try absence.declare() } catch { declaring.failed(error) }
                if before != .absent { logger.warning("chunkd is absent: incomplete images are pulled again") }
            } else {
                absence.withdraw()
                if before == .absent { logger.info("chunkd is back") }
            }
            try await Task.sleep(for: after.pause)
        }
    }

    /// Runs until it is cancelled, apart from `followAgent`, which a slow containerd must not hold up.
    func tendContainerd(releasesPulls: Bool) async throws {
        var pulls = KilledPulls(socket: containerd, logger: logger)
        var images = IncompleteImages(socket: containerd, logger: logger)
        var refused = RefusedImages(socket: containerd, agent: refusals, logger: logger)
        var refusalFailures = FailureLog("cannot remove refused images", logger)
        var releasing = FailureLog("cannot release the leases of interrupted pulls", logger)
        var removalFailures = FailureLog("cannot forget incomplete images", logger)
        while true {
            let isAbsent = watch.withLock { $0.condition == .absent } && absence.isDeclared
            if isAbsent {
                do {
                    try await images.forget()
                    removalFailures.succeeded()
                } catch { removalFailures.failed(error) }
            } else {
                images = IncompleteImages(socket: containerd, logger: logger)
            }
            // Without the agent, a retry is better off with the layers that were downloaded already.
            if releasesPulls, watch.withLock({ $0.condition == .present }) {
                do {
                    try await pulls.release()
                    releasing.succeeded()
                } catch { releasing.failed(error) }
            }
            if watch.withLock({ $0.condition == .present }) {
                do {
                    try await refused.remove()
                    refusalFailures.succeeded()
                } catch { refusalFailures.failed(error) }
            }
            try await Task.sleep(for: .seconds(isAbsent ? 3 : 1))
        }
    }
}
