import AgentTelemetry
import ChartPrograms
import Cluster
import ControlAPI
import Indexer
import Mirror
import PKI
import Settings
import Telemetry

/// The output of `chunkd --describe`, from which scripts/generate writes docs/reference.
struct SelfDescription: Encodable {
    struct Key: Encodable {
        let key: String
        let form: String
        let description: String
        var `default`: String?
        var variable: String?
        var isReloaded: Bool = true
        var isSetByChart: Bool = false
    }

    struct RemovedKey: Encodable {
        let key: String
        let variable: String
        let advice: String
    }

    struct Route: Encodable {
        let method: String
        let path: String
        let summary: String
        let request: String?
        let reply: String
        let isStreamed: Bool
    }

    struct ErrorCode: Encodable {
        let code: String
        let status: Int
        let summary: String
    }

    let settings: [Key] = SettingsTable.all.map {
        Key(
            key: $0.key, form: $0.form, description: $0.doc, default: $0.defaultText, variable: $0.environmentName,
            isReloaded: SettingsTable.isReloaded($0), isSetByChart: $0.isSetByChart)
    }
    let removedSettings: [RemovedKey] = RemovedSetting.all.map {
        RemovedKey(key: $0.key, variable: $0.environmentName, advice: $0.advice)
    }
    let registryKeys: [Key] = SettingsTable.registryKeys.map { Key(key: $0.key, form: $0.form, description: $0.doc) }
    let routes: [Route] = ControlRoute.all.map {
        Route(
            method: $0.method, path: $0.path, summary: $0.summary, request: $0.request, reply: $0.reply,
            isStreamed: $0.isStreamed)
    }
    let errors: [ErrorCode] = ControlError.Code.allCases.map {
        ErrorCode(code: $0.rawValue, status: $0.httpStatus, summary: $0.summary)
    }
    let metrics: [MetricsRegistry.Declaration]
    let issuerMetrics: [MetricsRegistry.Declaration] = issuerMetricDeclarations
    let controllerMetrics: [MetricsRegistry.Declaration] = ControllerMetrics().registry.declarations

    init() {
        let agent = AgentMetrics()
        let registry: MetricsRegistry = agent.registry
        _ = ClusterMetrics(registry)
        _ = MirrorMetrics(registry)
        _ = IndexerMetrics(registry)
        InstallerMetric.declare(in: agent, pod: PodEnvironment())
        BypassedPulls.declareMetric(in: registry, of: nil)
        metrics = registry.declarations
    }
}
