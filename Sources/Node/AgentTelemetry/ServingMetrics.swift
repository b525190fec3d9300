import HTTPServing
import Telemetry

/// A port that chunkd listens on. The raw value is a metric label.
package enum PortName: String, CaseIterable, Sendable {
    case metrics, peers, mirror, hub
    case mirrorService = "mirror_service"

    package var setting: String {
        switch self {
        case .metrics: "metrics.address"
        case .peers: "cluster.listen"
        case .mirror: "mirror.listen"
        case .hub: "hub.listen"
        case .mirrorService: "mirror.serviceListen"
        }
    }
}

/// The metrics about the ports at which chunkd serves. Declared once; every label is bounded. Thread-safe.
package struct ServingMetrics: Sendable {
    package let listening: MetricFamily<Gauge>
    package let listenErrors: MetricFamily<Counter>
    let lostConnections: MetricFamily<Counter>
    package let shortages: Counter

    init(_ registry: MetricsRegistry) {
        let port = MetricLabel("port", values: PortName.allCases.map(\.rawValue))
        listening = registry.gauges("chunkd_listening", "1 while the port is served, by port.", labels: [port])
        listenErrors = registry.counters(
            "chunkd_listen_errors_total", "Failed attempts to listen on a port.", labels: [port])
        lostConnections = registry.counters(
            "chunkd_connections_lost_total", "Connections closed to admit new ones (displaced) or rejected (refused).",
            labels: [port, MetricLabel("reason", values: ServerConnections.Loss.allCases.map(\.rawValue))])
        shortages = registry.counter(
            "chunkd_descriptor_shortages_total",
            "Attempts to accept a connection that failed for lack of file descriptors.")
    }

    /// A function for a server's `onLoss`.
    package func losses(at port: PortName) -> @Sendable (ServerConnections.Loss) -> Void {
        { [lostConnections] in lostConnections[port.rawValue, $0.rawValue].increment() }
    }
}
