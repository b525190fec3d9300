import ControlAPI
import HTTPServing
import LinuxSystem
import Logging
import PKI
import PeerNetwork
import Settings
import Telemetry

/// chunkd as the cluster's certificate issuer (`--role issuer`). It writes no files.
package struct IssuerRuntime: Sendable {
    private let settings: AgentSettings
    private let service: IssuerService

    package init(_ settings: AgentSettings, serviceAccountDirectory: String, logger: Logger) throws {
        self.settings = settings
        var configuration: IssuerService.Configuration = IssuerService.Configuration(
            domain: try settings.cluster.validTrustDomain())
        configuration.audience = settings.issuer.audience
        configuration.secret = settings.issuer.secret
        configuration.configMap = settings.issuer.configMap
        configuration.nodeAccount = settings.issuer.nodeAccount
        configuration.indexerAccount = settings.issuer.indexerAccount
        configuration.holderDaemonSets = settings.issuer.holderDaemonSets
        configuration.validity = settings.issuer.validity
        configuration.environment = Environment.all
        configuration.serviceAccountDirectory = serviceAccountDirectory
        service = try IssuerService(configuration, logger: logger)
    }

    /// Runs until the task is cancelled.
    package func run() async throws {
        var telemetry: HTTPServer?
        if let address: AgentSettings.ListenAddress = settings.metricsAddress {
            telemetry = try await TelemetryServer.start(
                host: address.host, port: address.port, group: EventLoops.metrics, registry: service.registry,
                readiness: { [service] in service.readiness })
        }
        let listen: AgentSettings.ListenAddress = settings.cluster.listen
        try await service.run(host: listen.host, port: listen.port, group: EventLoops.peers)
        await telemetry?.stop()
    }
}
