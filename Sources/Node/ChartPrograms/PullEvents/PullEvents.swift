import Concurrency
import HTTPTransfer
import Kubernetes
import LinuxSystem
import Logging
import Synchronization
import Telemetry

/// Adds an Event to each pod whose image chunkd has helped to pull, or whose volumes it has mounted. It follows the
/// kubelets' `Pulled` Events, and asks the agent of the node that each one names. So it acts only after a pull has
/// ended, and no agent chooses a pod. Thread-safe.
final class PullEvents: Sendable {
    /// The raw values are metric labels.
    enum Outcome: String, CaseIterable, Error {
        case created
        /// Another replica was first.
        case duplicate
        /// The node has no agent, or its agent took no part in the pull.
        case unknown
        case limited
        case failed
    }

    /// The `ip:port` of a node's agent, and the UID of its pod.
    typealias Locate = @Sendable (_ node: String) -> (address: String, podUID: String)?

    /// A lazy pull ends before anything is downloaded. The share from peers is known only once the container has read.
    static let usualDelay: Duration = .seconds(10)
    /// A pod gets a warning if reads wait for longer than its pull has allowed for.
    private static let slowReads: Duration = .seconds(5)
    /// How often an agent is asked about a lazy pull. It is more than the least only while reads are waiting.
    private static let questions: (least: Int, most: Int) = (6, 12)
    private static let timeouts = TransferTimeouts(connect: .seconds(1), total: .seconds(2))

    /// Both clients are its own, so that a burst of pulls does not delay the removal of a taint.
    private let api: KubernetesClient
    private let agents = TransferClient()
    private let delay: Duration
    private let metrics: ControllerMetrics
    private let logger: Logger
    /// Every start of a container leads to a question about volumes, which must not displace those about pulls.
    private let budgets = Mutex((pulls: EventBudget(), volumes: EventBudget()))
    private let start = ContinuousClock.now

    init(api: KubernetesClient, delay: Duration, metrics: ControllerMetrics, logger: Logger) {
        (self.api, self.delay, self.metrics, self.logger) = (api, delay, metrics, logger)
    }

    /// Runs until the task is cancelled.
    func run(locate: @escaping Locate) async {
        let (pulls, arrivals) = AsyncStream.makeStream(of: KubeletPull.self)
        await withDiscardingTaskGroup { tasks in
            tasks.addTask { await self.follow(into: arrivals) }
            for await pull in pulls {
                tasks.addTask { await self.report(pull, locate) }
            }
        }
        await agents.shutDown()
        await api.shutDown()
    }

    /// Events are never listed, since a large cluster has millions. Pulls during a gap of the watch get no Event.
    private func follow(into arrivals: AsyncStream<KubeletPull>.Continuation) async {
        var (version, failures) = ("", 0)
        while !Task.isCancelled {
            do {
                if version.isEmpty { version = try await api.currentVersion(at: KubeletEvent.path) }
                try await api.watch(
                    KubeletEvent.self, at: KubeletEvent.path, fields: KubeletEvent.fields, after: &version
                ) { [self] change in
                    guard case .changed(let event) = change, let volumes = KubeletPull(volumesOf: event) else { return }
                    if budgets.withLock({ $0.volumes.admit(volumes.namespace, now: .now - start) }) {
                        arrivals.yield(volumes)
                    }
                    guard let pull = KubeletPull(event) else { return }
                    guard budgets.withLock({ $0.pulls.admit(pull.namespace, now: .now - start) }) else {
                        return count(.limited)
                    }
                    arrivals.yield(pull)
                }
                failures = 0
            } catch {
                guard !Task.isCancelled else { return }
                // The version expires whenever no pod has started for a few minutes.
                if error.status == 410 { version = "" } else { report(error) }
                failures = error.status == 410 ? 0 : failures + 1
            }
            let backoff = Backoff(first: .milliseconds(200), limit: .seconds(60))
            try? await Task.sleep(for: backoff.delay(afterFailures: max(1, failures)))
        }
    }

    private func report(_ pull: KubeletPull, _ locate: Locate) async {
        let arrival = ContinuousClock.now
        var summary: PullSummary
        do throws(Outcome) { summary = try await ask(about: pull, since: arrival, locate) } catch {
            // Most pods have no volume of chunkd's.
            if pull.image != nil { count(error) }
            return
        }
        if let age = summary.fallbackAge {
            count(await create(in: pull.namespace) { try pull.warning(fallbackAge: age, at: $0) })
        }
        guard summary.hasPull else { return }
        count(await create(in: pull.namespace) { try pull.event(summary, at: $0) })
        guard summary.mayBeIncomplete else { return }
        // The warning follows when the reads have stopped waiting, so that it has their whole time.
        var isOver: Bool = false
        for number in 2...Self.questions.most {
            guard let next = try? await ask(about: pull, since: arrival, locate) else { break }
            (isOver, summary) = (next.readWait - summary.readWait < .seconds(1), next)
            if isOver, summary.readWait > Self.slowReads || number >= Self.questions.least { break }
        }
        guard summary.readWait > Self.slowReads else { return }
        count(await create(in: pull.namespace) { try pull.warning(summary, isOver: isOver, at: $0) })
    }

    /// Asks the pull's agent after `delay`.
    private func ask(
        about pull: KubeletPull, since arrival: ContinuousClock.Instant, _ locate: Locate
    ) async throws(Outcome) -> PullSummary {
        guard (try? await Task.sleep(for: delay)) != nil, let agent = locate(pull.node) else { throw .unknown }
        let query = PullQuery(
            pull, secondsAgo: (.now - arrival) / .seconds(1), podUID: KubernetesClient.escaped(agent.podUID))
        let request = TransferRequest(
            url: "http://\(agent.address)\(PullQuery.path)?\(query.text)", timeouts: Self.timeouts)
        guard let answer = try? await agents.perform(request, sink: .collecting(limit: PullSummary.maxBytes)) else {
            throw .failed
        }
        // An agent of an earlier release answers 404 too.
        if answer.head.status == 404 { throw .unknown }
        guard answer.head.status == 200, let summary = PullSummary(answer: answer.body) else { throw .failed }
        return summary
    }

    private func create(in namespace: String, _ encode: (_ time: String) throws -> [UInt8]) async -> Outcome {
        do {
            let event: [UInt8] = try encode(UTCTime.text(unixSeconds: WallClock.seconds))
            let path: String = "/api/v1/namespaces/\(KubernetesClient.escaped(namespace))/events"
            try await api.send(.init(.post, path, body: event))
            return .created
        } catch {
            if (error as? KubernetesError)?.status == 409 { return .duplicate }
            // This is no warning, since the namespace may have been deleted, or have a quota.
            logger.debug("cannot add an event to a pod", metadata: ["error": "\(error)"])
            return .failed
        }
    }

    private func count(_ outcome: Outcome) { metrics.podEvents[outcome.rawValue].increment() }

    private func report(_ error: KubernetesError) {
        metrics.errors.increment()
        logger.warning(
            "cannot watch the kubelets' events, so pods get none from chunkd", metadata: ["error": "\(error)"])
    }
}
