import HTTPServing
import Telemetry

/// The issuer's metrics: docs/reference/metrics.md.
struct IssuerMetrics: Sendable {
    let registry: MetricsRegistry = MetricsRegistry()
    let requests: MetricFamily<Counter>
    let droppedConnections: MetricFamily<Counter>
    let syncErrors: Counter
    let authorityExpiry: Gauge

    init() {
        let failures: [IssuerError.Code] = [.malformed, .unauthenticated, .forbidden, .unavailable]
        requests = registry.counters(
            "chunkd_issuer_requests_total", "Certificate requests, by result.",
            labels: [MetricLabel("result", values: ["issued"] + failures.map(\.rawValue))])
        droppedConnections = registry.counters(
            "chunkd_issuer_dropped_connections_total", "Connections closed because of the connection limit.",
            labels: [MetricLabel("reason", values: ServerConnections.Loss.allCases.map(\.rawValue))])
        syncErrors = registry.counter(
            "chunkd_issuer_ca_sync_errors_total", "Failed attempts to load, store or publish the CA.")
        authorityExpiry = registry.gauge(
            "chunkd_issuer_ca_expiry_seconds", "When the CA certificate expires, in seconds since 1970.")
        ProcessMetrics.declare(in: registry)
    }
}

/// The metrics that the issuer exports.
package var issuerMetricDeclarations: [MetricsRegistry.Declaration] { IssuerMetrics().registry.declarations }
