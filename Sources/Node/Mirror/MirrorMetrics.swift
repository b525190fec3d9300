import ControlAPI
import OCISpec
import Telemetry

/// The metrics about the mirror. Declared once; every label is bounded. Thread-safe.
package struct MirrorMetrics: Sendable {
    /// The kind of a request.
    enum Kind: String, CaseIterable { case base, manifest, blob, other }

    /// The outcome of a request, in addition to refusals of the request itself and failures of a download.
    enum Outcome: String, CaseIterable {
        case ok
        /// containerd was asked for credentials.
        case challenged
        /// The registry refused the credentials, or they have no known form.
        case denied
        case notFound = "not_found"
        /// The blob is empty, or manifest and registry give different sizes for it.
        case size
        case range
        /// `busy`: too much is being fetched at once. `failed`: this blob has just failed.
        case busy, failed
    }

    private static let failureReasons = MirrorDownloads.Failure.allCases.filter { $0 != .missing }.map(\.reason)

    let requests: MetricFamily<Counter>
    let bytes: MetricFamily<Counter>
    let sentToPeers: Counter
    let failures: MetricFamily<Counter>
    let cacheBytes: Gauge
    let evicted: Counter

    package init(_ registry: MetricsRegistry) {
        let results =
            Outcome.allCases.map(\.rawValue) + MirrorRefusal.allCases.map(\.rawValue) + Self.failureReasons
        requests = registry.counters(
            "chunkd_mirror_requests_total", "Requests to the mirror endpoint.",
            labels: [
                MetricLabel("kind", values: Kind.allCases.map(\.rawValue)),
                MetricLabel("result", values: Array(Set(results)).sorted()),
            ])
        bytes = registry.counters(
            "chunkd_mirror_bytes_total", "Bytes of whole blobs for OCI images, by source.",
            labels: [MetricLabel("source", values: ["cache", "peer", "registry"])])
        sentToPeers = registry.counter("chunkd_mirror_peer_sent_bytes_total", "Bytes of whole blobs served to peers.")
        failures = registry.counters(
            "chunkd_mirror_failures_total", "Whole blobs not fetched; containerd falls back to the registry.",
            labels: [MetricLabel("reason", values: Self.failureReasons)])
        cacheBytes = registry.gauge("chunkd_mirror_cache_bytes", "Bytes of whole blobs on this node's disk.")
        evicted = registry.counter(
            "chunkd_mirror_evicted_blobs_total", "Whole blobs removed to free space, or because they were damaged.")
    }

    /// The values for `chunkctl stat`.
    func stat(quota: UInt64) -> MirrorStat {
        var stat = MirrorStat()
        stat.bytesFromPeers = bytes["peer"].value
        stat.bytesFromRegistries = bytes["registry"].value
        stat.bytesFromCache = bytes["cache"].value
        stat.bytesToPeers = sentToPeers.value
        stat.failures = Self.failureReasons.reduce(0) { $0 + failures[$1].value }
        stat.cacheBytes = UInt64(max(0, cacheBytes.value))
        stat.quotaBytes = quota
        return stat
    }
}
