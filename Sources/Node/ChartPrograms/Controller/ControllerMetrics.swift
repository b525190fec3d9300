import Telemetry

/// The controller's metrics.
package struct ControllerMetrics: Sendable {
    package let registry = MetricsRegistry()
    let ready: Gauge
    let taintedNodes: Gauge
    let missingAgents: Gauge
    let removals: MetricFamily<Counter>
    let podEvents: MetricFamily<Counter>
    let errors: Counter

    package init() {
        ready = registry.gauge("chunkd_controller_ready", "1 while the controller is watching nodes and pods.")
        taintedNodes = registry.gauge("chunkd_controller_tainted_nodes", "Nodes that have a startup taint.")
        missingAgents = registry.gauge(
            "chunkd_controller_missing_agents", "Nodes whose agent's pod has been pending for five minutes.")
        removals = registry.counters(
            "chunkd_controller_taint_removals_total", "Nodes whose startup taints this replica removed, by reason.",
            labels: [MetricLabel("reason", values: TaintRemoval.Reason.allCases.map(\.rawValue))])
        podEvents = registry.counters(
            "chunkd_controller_pod_events_total", "Pulls that kubelets reported, by what became of their Event.",
            labels: [MetricLabel("result", values: PullEvents.Outcome.allCases.map(\.rawValue))])
        errors = registry.counter("chunkd_controller_api_errors_total", "Failed requests to the API server.")
        ProcessMetrics.declare(in: registry)
    }
}
