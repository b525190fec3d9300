import ChunkCore
import Cluster
import ControlAPI
import Issuer
import Logging
import PKI
import PeerNetwork
import Settings
import Synchronization

/// Connects an agent to the issuer. The agent starts at once, and joins its peers when the certificate arrives.
struct NodeEnrollment: Sendable {
    /// The name that the certificate will have.
    let name: NodeName
    private let enrollment: Enrollment

    /// Nil without `issuer.address`. Blocks on file I/O.
    init?(_ settings: AgentSettings, logger: Logger) throws(AgentError) {
        guard let source: Enrollment.Source = try Enrollment.Source(settings) else { return nil }
        name = source.expectedName(of: .node)
        enrollment = Enrollment(
            node: name, isHolder: settings.cluster.retainBytes > 0, from: source,
            certificateFile: settings.cluster.certFile, keyFile: settings.cluster.keyFile, logger: logger)
    }

    /// Runs until the task is cancelled.
    func run(for runtime: AgentRuntime) async {
        guard let cluster: ClusterNode = runtime.cluster else { return }
        await enrollment.run { event in
            if case .failed(let error) = event { return cluster.issuerProblem.withLock { $0 = error.message } }
            cluster.store.tick()
            cluster.issuerProblem.withLock { $0 = nil }
        }
    }
}
