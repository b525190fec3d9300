import AgentTelemetry
import RegistryClient

extension LayerFetcher {
    /// A fetcher for the agent's own pulls, which count towards its metrics and the pipeline's download limits.
    package init(_ registry: RegistryClient, metrics: AgentMetrics, pipeline: FetchPipeline?) {
        self.init(registry, meter: AgentMeter(metrics: metrics, pipeline: pipeline))
    }
}

private struct AgentMeter: DownloadMeter {
    let metrics: AgentMetrics
    let pipeline: FetchPipeline?

    func admit(_ bytes: UInt64, registry: String?) async throws {
        try await pipeline?.pay(Int(bytes), isRegistry: registry != nil)
    }

    func record(_ bytes: UInt64, registry: String?, elapsed: Duration) {
        metrics.noteRange(registry.map { "registry/\($0)" } ?? "peer", chunks: 0, bytes: bytes, elapsed: elapsed)
    }
}
