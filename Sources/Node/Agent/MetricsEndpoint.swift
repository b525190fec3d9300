import AgentTelemetry
import ChartPrograms
import Cluster
import Fetching
import HTTPServing
import LinuxSystem
import Logging
import Settings
import Synchronization
import Telemetry

/// Serves the agent's metrics and probes. The agent is ready while it is connected to the gate, once it has announced its
/// stored content. It is not if its certificate files have never been usable, which stops a broken rollout.
final class MetricsEndpoint: Sendable {
    let servedPort: ServedPort
    private let address: AgentSettings.ListenAddress
    private let metrics: AgentMetrics
    private let telemetry = Mutex<HTTPServer?>(nil)

    init(_ address: AgentSettings.ListenAddress, metrics: AgentMetrics, logger: Logger) {
        servedPort = ServedPort(.metrics, address, metrics, logger)
        self.address = address
        self.metrics = metrics
    }

    /// Nil until the port could be opened.
    var port: Int? { telemetry.withLock { $0?.port } }

    /// `obstacle` says what the node's start waits for, and `announcement` why peers may not find its content yet.
    func run(
        gate: GateClient, cluster: ClusterNode? = nil, obstacle: @escaping @Sendable (_ query: Substring) -> String?,
        announcement: @escaping @Sendable () -> String?, onShortage: @escaping @Sendable () -> Void
    ) async {
        let startup: TelemetryServer.Page = { query in
            obstacle(query).map { (503, "\(ControllerProtocol.notReady)\($0)\n") } ?? (200, "ok\n")
        }
        let pull: TelemetryServer.Page = { [metrics, pod = PodEnvironment()] query in
            PullQuery.answer(query, from: metrics.pulls.facts, pod: pod, unixSeconds: WallClock.seconds)
        }
        await servedPort.open { [self] in
            let server = try await TelemetryServer.start(
                host: address.host, port: address.port, group: EventLoops.metrics, registry: metrics.registry,
                onLoss: metrics.serving.losses(at: .metrics), onShortage: onShortage,
                pages: [ControllerProtocol.startupPath: startup, PullQuery.path: pull]
            ) {
                if gate.isUnavailable { return .notReady(reason: "no connection to chunkgate") }
                if let cause = cluster?.missingIdentity { return .notReady(reason: "no usable certificate: \(cause)") }
                return announcement().map { .notReady(reason: $0) } ?? .ready
            }
            telemetry.withLock { $0 = server }
            return server.channel
        }
    }

    func stop() async {
        servedPort.close()
        await telemetry.withLock { $0 }?.stop()
    }
}
