import Gossip
import PeerNetwork
import Telemetry

/// The metrics about peers. Declared once; every label is bounded. Thread-safe.
package struct ClusterMetrics: Sendable {
    let members: MetricFamily<Gauge>
    let refusals: MetricFamily<Counter>
    let gossipErrors: MetricFamily<Counter>
    let served: MetricFamily<Counter>
    let servedBytes: Counter
    let servedChunkBytes: Counter
    let sentWireBytes: Counter
    let receivedWireBytes: Counter
    let crossZoneBytes: Counter
    let zone: MetricFamily<Gauge>
    let deltas: MetricFamily<Counter>
    let complaints: Counter
    let quarantined: MetricFamily<Counter>
    let refused: MetricFamily<Counter>
    let certificateExpiry: Gauge
    let indexBytes: Gauge

    package init(_ registry: MetricsRegistry) {
        let states = MemberState.allCases.map { "\($0)" }
        members = registry.gauges(
            "chunkd_cluster_members", "Cluster members known to this node, by state.",
            labels: [MetricLabel("state", values: states)])
        refusals = registry.counters(
            "chunkd_peer_refusals_total", "Connections, certificates and records that were rejected.",
            labels: [MetricLabel("reason", values: PeerRefusalReason.allCases.map(\.rawValue))])
        gossipErrors = registry.counters(
            "chunkd_gossip_errors_total", "Frames that were not delivered or not understood.",
            labels: [MetricLabel("reason", upTo: 64)])
        served = registry.counters(
            "chunkd_peer_requests_total", "Peer requests served.",
            labels: [
                MetricLabel("call", values: PeerCall.Kind.allCases.map(\.rawValue)),
                MetricLabel("outcome", values: PeerServed.Outcome.allCases.map(\.rawValue)),
            ])
        servedBytes = registry.counter(
            "chunkd_peer_sent_bytes_total", "Image bytes served to peers: chunks, whole blobs and metadata.")
        servedChunkBytes = registry.counter("chunkd_peer_sent_chunk_bytes_total", "Chunk bytes served to peers.")
        sentWireBytes = registry.counter(
            "chunkd_peer_sent_wire_bytes_total", "Image bytes sent to peers, after compression.")
        receivedWireBytes = registry.counter(
            "chunkd_peer_received_wire_bytes_total", "Image bytes received from peers, before decompression.")
        crossZoneBytes = registry.counter(
            "chunkd_peer_received_cross_zone_bytes_total",
            "Image bytes received from peers in other zones, before decompression.")
        zone = registry.gauges("chunkd_zone_info", "1 for this node's zone.", labels: [MetricLabel("zone", upTo: 4)])
        deltas = registry.counters(
            "chunkd_peer_deltas_total", "Chunks received as deltas. A failed one is requested again in full.",
            labels: [MetricLabel("result", values: ["applied", "failed"])])
        complaints = registry.counter(
            "chunkd_peer_complaints_total", "Reports from peers that this node sent corrupt data.")
        quarantined = registry.counters(
            "chunkd_peer_quarantines_total", "Peers that were temporarily quarantined.",
            labels: [MetricLabel("reason", values: ["wrong_bytes"])])
        refused = registry.counters(
            "chunkd_cluster_refused_total", "Entries dropped because a cluster table was full.",
            labels: [MetricLabel("table", values: ["members", "content", "own"])])
        certificateExpiry = registry.gauge(
            "chunkd_certificate_expiry_seconds", "When this node's certificate expires, in seconds since 1970.")
        indexBytes = registry.gauge("chunkd_index_bytes", "Memory used by the content index.")
    }
}
