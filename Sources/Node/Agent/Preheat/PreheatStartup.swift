import ChunkCore
import Cluster
import Fetching
import ImageState
import Images
import Settings
import Synchronization

/// Delays the first download until a new node can use its peers. Otherwise each node would ask the registry for a copy.
struct PreheatStartup {
    /// The kubelet may take two minutes to deliver the CA certificate.
    private static let trustTimeout: Duration = .seconds(180)
    private static let joinTimeout: Duration = .seconds(20)

    private let dependencies: ImageDependencies
    private let hasIndexer: Bool

    init(_ dependencies: ImageDependencies, _ settings: AgentSettings) {
        (self.dependencies, hasIndexer) = (dependencies, settings.indexer.address != nil)
    }

    /// Returns when the node has joined, or has had enough time to.
    func wait() async {
        guard let cluster: ClusterNode = dependencies.cluster else { return }
        let trustDeadline: ContinuousClock.Instant = .now + Self.trustTimeout
        var joinDeadline: ContinuousClock.Instant = .now + Self.joinTimeout
        while !Task.isCancelled {
            if ContinuousClock.now < trustDeadline, await lacksTrust(cluster) {
                joinDeadline = .now + Self.joinTimeout
            } else if !cluster.isAlone || ContinuousClock.now >= joinDeadline {
                return
            }
            try? await Task.sleep(for: .milliseconds(500))
        }
    }

    private func lacksTrust(_ cluster: ClusterNode) async -> Bool {
        if cluster.isAlone, cluster.issuerProblem.withLock({ $0 != nil }) { return true }
        guard hasIndexer else { return false }
        let authorities: UInt64? = try? await dependencies.gate.counters()[.indexerAuthorities]
        return authorities ?? 0 == 0
    }
}
