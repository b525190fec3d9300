import Telemetry

/// What only the indexer exports. It shares its other metrics with the agent, so alerts tell the two apart by this.
package struct IndexerMetrics: Sendable {
    package let ready: Gauge

    package init(_ registry: MetricsRegistry) {
        ready = registry.gauge(
            "chunkd_indexer_ready", "Indexer only: 1 while it has a valid certificate, which nodes need to reach it.")
    }
}
