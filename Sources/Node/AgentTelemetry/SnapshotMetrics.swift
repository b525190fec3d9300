import ControlAPI
import Synchronization
import Telemetry

/// chunksnap's counters, as it last reported them. Thread-safe.
package final class SnapshotMetrics: Sendable {
    private static let reasons: [String] = ["invalid", "not_found", "exists", "precondition", "unavailable"]
    static let services: [String] = ["watchdog", "csi"]

    private let errors: MetricFamily<Counter>
    private let skippedLayers: Counter
    private let undecided: Counter
    private let toleratedErrors: MetricFamily<Counter>
    private let last: Mutex<SnapshotterCountersRequest?> = Mutex(nil)

    package var ledgerDamage: LedgerDamage? { last.withLock { $0?.ledgerDamage } }
    package var running: [String] { last.withLock { $0?.running ?? [] } }
    package var nativeImages: [String] { last.withLock { $0?.nativeImages ?? [] } }

    init(_ registry: MetricsRegistry, toleratedErrors: MetricFamily<Counter>) {
        errors = registry.counters(
            "chunkd_snapshot_errors_total", "Failed calls of the snapshots service.",
            labels: [MetricLabel("reason", values: Self.reasons)])
        skippedLayers = registry.counter(
            "chunkd_snapshot_layers_skipped_total", "Layers that containerd did not have to download.")
        undecided = registry.counter(
            "chunkd_snapshot_undecided_total",
            "Layers left to containerd because the kind of their image could not be determined.")
        self.toleratedErrors = toleratedErrors
    }

    package func mirror(_ totals: SnapshotterCountersRequest) {
        for reason in Self.reasons { errors[reason].mirror(total: totals.errors[reason] ?? 0) }
        skippedLayers.mirror(total: totals.skippedLayers)
        undecided.mirror(total: totals.undecidedLayers)
        toleratedErrors["chunksnap"].mirror(total: totals.toleratedErrors ?? 0)
        last.withLock { $0 = totals }
    }

    package func mirror(_ report: ToleratedErrorsRequest) {
        if Self.services.contains(report.service) { toleratedErrors[report.service].mirror(total: report.total) }
    }
}
