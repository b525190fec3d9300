import ChartPrograms
import ChunkCore
import Cluster
import Concurrency
import ControlAPI
import HTTPTransfer
import Issuer
import PKI
import PeerNetwork
import Settings

/// An agent's contact with the cluster's issuer, indexer and controller, apart from certificates and indexes.
/// Thread-safe.
struct ClusterServices: Sendable {
    private static let timeout: Duration = .seconds(3)

    private let cluster: ClusterNode?
    private let issuer: Enrollment.Source?
    private let indexer: IndexerHTTP?
    /// `ip:port`.
    private let controller: String?

    init(_ settings: AgentSettings, cluster: ClusterNode?, indexer: IndexerHTTP?, controller: String?) {
        (self.cluster, self.indexer, self.controller) = (cluster, indexer, controller)
        issuer = try? Enrollment.Source(settings)
    }

    // MARK: - Checks

    /// The checks of `doctor`. They only warn, since no read or pull depends on a service.
    func checks() async -> [DoctorCheck] {
        async let issuerProblem = issuer?.problem()
        async let indexerProblem = indexerProblem()
        async let controllerProblem = controllerProblem()
        var checks: [DoctorCheck] = []
        func add(_ name: String, _ problem: String?, effect: String) {
            let advice = "\(effect); on Kubernetes, see its pods with kubectl -n chunkd get pods -o wide"
            checks.append(
                DoctorCheck(
                    name: name, status: problem == nil ? .ok : .warn, found: problem ?? "responds",
                    advice: problem == nil ? "" : advice))
        }
        if issuer != nil {
            add("issuer", await issuerProblem, effect: "new nodes get no certificate, and so no peers")
        }
        if indexer != nil { add("indexer", await indexerProblem, effect: "new images are downloaded in full") }
        if controller != nil {
            add("controller", await controllerProblem, effect: "new nodes keep their startup taint")
        }
        return checks
    }

    /// Nil if the indexer responds, or there is none.
    func indexerProblem() async -> String? {
        guard let indexer else { return nil }
        do {
            // Every release answers an unknown path.
            _ = try await withTimeout(Self.timeout, throwing: PeerError(.timeout, "no response")) {
                try await indexer.post("/", [], limit: 1024, isUrgent: false).status
            }
            return nil
        } catch { return "cannot reach the indexer: \(error)" }
    }

    private func controllerProblem() async -> String? {
        guard let controller else { return nil }
        return await get("/readyz") == nil ? "no replica is ready at \(controller)" : nil
    }

    /// Why nodes have no agent. Empty without a controller that answers promptly.
    func missingAgents() async -> [String: String] {
        let text = await get(MissingAgents.path, limit: MissingAgents.maxResponseBytes, timeout: .seconds(1))
        return MissingAgents.reasons(in: text ?? "")
    }

    // MARK: - Removed nodes

    /// Asks the controller whether members that stopped answering were removed, until the task is cancelled.
    func followRemovals() async {
        guard let cluster, controller != nil else { return }
        // Even if a node stays down, a cluster of any size asks about 50 times a second at most.
        while (try? await Task.sleep(for: max(.seconds(2), .milliseconds(20) * cluster.memberCount))) != nil {
            await cluster.checkSilentMembers(batchSize: ControllerProtocol.maxNames - 1) { names in
                await absent(among: names, own: cluster.own.text)
            }
        }
    }

    /// If this node is absent too, the members' names may not be those of Kubernetes, and the answer means nothing.
    private func absent(among names: [String], own: String) async -> [String]? {
        let query = (names + [own]).joined(separator: ",")
        let absent = await get("\(ControllerProtocol.absentPath)?\(query)").map { ControllerProtocol.names(in: $0) }
        return absent?.contains(own) == false ? absent : nil
    }

    /// A client of its own gives each request a new connection, and so possibly another replica.
    private func get(
        _ target: String, limit: Int = ControllerProtocol.maxResponseBytes, timeout: Duration = Self.timeout
    ) async -> String? {
        guard let controller else { return nil }
        let request = TransferRequest(
            url: "http://\(controller)\(target)", timeouts: TransferTimeouts(total: timeout))
        let client = TransferClient()
        let result = try? await client.perform(request, sink: .collecting(limit: limit))
        await client.shutDown()
        return result.flatMap { $0.head.status == 200 ? String(decoding: $0.body, as: UTF8.self) : nil }
    }
}
