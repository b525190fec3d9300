import Telemetry

/// The metrics about access traces. Thread-safe.
package struct TraceMetrics: Sendable {
    /// The outcome of a mount's search for a trace.
    package enum Outcome: String, CaseIterable {
        /// All of its chunks were requested.
        case replayed
        /// The image was unmounted, or chunkgate went away, before all chunks were requested.
        case stopped
        /// The image has no trace.
        case absent
        /// The search failed, or the trace is not valid.
        case failed
        /// The image has no usable published trace, and all chunks of a learned one were requested.
        case learned
    }

    package let replays: MetricFamily<Counter>
    package let errors: MetricFamily<Counter>
    package let chunks: Counter

    init(_ registry: MetricsRegistry) {
        replays = registry.counters(
            "chunkd_trace_replays_total", "Mounts that looked for an access trace, by outcome.",
            labels: [MetricLabel("outcome", values: Outcome.allCases.map(\.rawValue))])
        errors = registry.counters(
            "chunkd_trace_errors_total", "Access traces that could not be looked up or used.",
            labels: [MetricLabel("reason", upTo: 48)])
        chunks = registry.counter("chunkd_trace_chunks_total", "Chunks requested by trace replay.")
    }
}
