import ChartPrograms
import Cluster
import Fetching
import Logging
import PeerNetwork
import Synchronization

/// Decides when a new node has joined well enough to look up suppliers. A value: time is an argument.
struct JoinWait {
    /// Members arrive in rounds of 50 ms, and the trackers of a blob follow from the whole list.
    static let quietTime: Duration = .milliseconds(200)
    /// Limit of the wait for a first peer, which is at least five attempts, and again of the wait for a quiet moment.
    static let timeout: Duration = .seconds(5)

    private var members = 1
    private var lastChange: Duration = .zero
    private var joined: Duration?

    /// `count` includes this node. `now` is the time since it got its certificate.
    mutating func isOver(members count: Int, now: Duration) -> Bool {
        if count != members { (members, lastChange) = (count, now) }
        if count > 1, joined == nil { joined = now }
        guard let joined else { return now >= Self.timeout }
        return now - lastChange >= Self.quietTime || now - joined >= Self.timeout
    }
}

/// Follows the first moments of an agent, and answers `/startupz`: whether a pull would now be served by peers, as far
/// as they have the image. Thread-safe.
final class NodeStartup: Sendable {
    /// Limit of the time for announcing stored content. A rollout waits that long for each node.
    private static let announcementTimeout: Duration = .seconds(15)

    private let gate: GateClient
    private let cluster: ClusterNode?
    private let services: ClusterServices
    private let pod: PodEnvironment
    private let logger: Logger
    /// Nil once the node has joined.
    private let step: Mutex<String?>
    private let isAnnounced: Atomic<Bool>
    private let start = ContinuousClock.now

    init(gate: GateClient, cluster: ClusterNode?, services: ClusterServices, pod: PodEnvironment, logger: Logger) {
        (self.gate, self.cluster, self.services, self.pod, self.logger) = (gate, cluster, services, pod, logger)
        step = Mutex(cluster == nil ? nil : "waiting for a certificate")
        isAnnounced = Atomic(cluster == nil)
    }

    /// Nil once peers can find what an earlier process has stored.
    var announcementObstacle: String? { isAnnounced.load(ordering: .relaxed) ? nil : "announcing stored content" }

    /// What the node waits for; nil if it has started. It looks only at files in memory, so an event loop may call it.
    func obstacle(query: Substring, runDirectory: String) -> String? {
        pod.startupObstacle(own: ownObstacle, query: query, runDirectory: runDirectory)
    }

    private var ownObstacle: String? {
        if gate.isUnavailable { return "no connection to chunkgate" }
        guard let step = step.withLock({ $0 }) else { return announcementObstacle }
        let cause: String? = cluster?.issuerProblem.withLock { $0 } ?? cluster?.missingIdentity
        return step + (cause.map { ": " + $0 } ?? "")
    }

    /// Returns when the node has joined, is ready and knows its zone, or the task is cancelled.
    func run() async {
        guard let cluster else { return logger.info("ready") }
        async let zone: Void = learnZone(cluster)
        async let announcement: Void = announce(in: cluster)
        guard await poll(until: { cluster.store.current.map { $0.timeError == nil } ?? false }) else { return }
        step.withLock { $0 = "joining the cluster" }
        // This also opens the connection that the first pull will use.
        async let indexer = services.indexerProblem()
        var wait = JoinWait()
        let began = ContinuousClock.now
        guard await poll(until: { wait.isOver(members: cluster.memberCount, now: .now - began) }) else { return }
        step.withLock { $0 = "contacting the indexer" }
        let problem = await indexer
        step.withLock { $0 = nil }
        logger.info(
            "startup complete", metadata: ["members": "\(cluster.memberCount)", "indexer": "\(problem ?? "ok")"])
        _ = await (zone, announcement)
    }

    /// Makes the node ready when its trackers know its stored content. A node without any waits for no peer.
    private func announce(in cluster: ClusterNode) async {
        guard await poll(until: { !gate.isUnavailable }) else { return }
        let began = ContinuousClock.now
        var isLate: Bool { .now - began >= Self.announcementTimeout }
        guard await poll(until: { !cluster.isRestoring || isLate }) else { return }
        let version: UInt32 = cluster.publishRecords()
        var wait = JoinWait()
        let isOver: Bool = await poll {
            if version == 0 || isLate { return true }
            return wait.isOver(members: cluster.memberCount, now: .now - began)
                && (cluster.isAlone || cluster.hasAnnounced(upTo: version))
        }
        guard isOver else { return }
        isAnnounced.store(true, ordering: .relaxed)
        let isComplete: Bool = !cluster.isRestoring && cluster.hasAnnounced(upTo: version)
        logger.info("ready", metadata: ["announced": "\(isComplete)"])
    }

    private func learnZone(_ cluster: ClusterNode) async {
        guard pod.expectsZone, await poll(until: { pod.zone != nil && cluster.store.current != nil }) else { return }
        if let zone = pod.zone { cluster.setZone(zone) }
    }

    /// Looks often while the agent is young, and once a second after three minutes. False if the task is cancelled.
    private func poll(until condition: () -> Bool) async -> Bool {
        while !condition() {
            let pause = min(max((ContinuousClock.now - start) / 180, .milliseconds(20)), .seconds(1))
            guard (try? await Task.sleep(for: pause)) != nil else { return false }
        }
        return true
    }
}
