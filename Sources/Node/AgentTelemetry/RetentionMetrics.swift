import ControlAPI
import Synchronization
import Telemetry

/// The metrics about retention. They name no image, since names may be private. Thread-safe.
package final class RetentionMetrics: Sendable {
    private let images: MetricFamily<Gauge>
    private let budgetBytes: Gauge
    private let usedBytes: Gauge
    /// The labels of the series of `images` that are not zero.
    private let labels = Mutex<[[String]]>([])

    package init(_ registry: MetricsRegistry) {
        images = registry.gauges(
            "chunkd_retention_images",
            "Images that this node has used or holds, by their copies on holders and the reason for missing ones.",
            labels: [MetricLabel("copies", upTo: 16), MetricLabel("reason", upTo: 16)])
        images["2", "none"].set(0)
        budgetBytes = registry.gauge("chunkd_retention_budget_bytes", "The value of cluster.retain.")
        usedBytes = registry.gauge("chunkd_retention_used_bytes", "Bytes that this node retains for the cluster.")
    }

    package func set(_ budget: RetentionBudget?, images states: [ImageRetention]) {
        budgetBytes.set(Int(clamping: budget?.budgetBytes ?? 0))
        usedBytes.set(Int(clamping: budget?.usedBytes ?? 0))
        var counts: [[String]: Int] = [:]
        for state in states { counts[["\(state.copies)", state.reason ?? "none"], default: 0] += 1 }
        labels.withLock { labels in
            for key in labels + counts.keys { images[key[0], key[1]].set(counts[key] ?? 0) }
            labels = Array(counts.keys)
        }
    }
}
