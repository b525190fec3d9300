import ChunkCore
import Foundation
import Indexer
import LinuxSystem
import Telemetry
import TestSupport
import Testing

@testable import Agent
@testable import AgentTelemetry
@testable import ChartPrograms
@testable import Cluster
@testable import Mirror

/// The metrics page: its format, its conventions, and that `chunkd --describe` names what is on it and nothing else.
@Suite struct MetricsTests {
    /// A page on which every family has a series, and some have odd labels.
    private func page() throws -> PrometheusText {
        let metrics = AgentMetrics()
        let (cluster, mirror) = (ClusterMetrics(metrics.registry), MirrorMetrics(metrics.registry))
        let pod = try TemporaryDirectory()
        defer { withExtendedLifetime(pod) {} }
        for path in ["/run", "/run/chunkd-doctor"] { try Directory.create(pod.path + path, mode: 0o700) }
        InstallerMetric.declare(in: metrics, pod: PodEnvironment(variables: [:], root: pod.path))
        IndexerMetrics(metrics.registry).ready.set(1)
        metrics.fetchedBytes["registry/a:5000"].increment(by: 1 << 40)
        metrics.fetchedChunks["local"].increment()
        metrics.fetchErrors["a\"b\\c\nd", "reset"].increment()
        metrics.rangeSeconds["registry/a:5000"].observe(.milliseconds(3))
        metrics.registryRequests["a:5000", "range", "ok"].increment()
        metrics.registryRetries["a:5000", "tls"].increment()
        metrics.mountErrors["image"].increment()
        metrics.catalogueErrors["busy"].increment()
        cluster.members["alive"].set(3)
        cluster.zone["a"].set(1)
        cluster.refusals["expired"].increment()
        cluster.gossipErrors["timeout"].increment()
        cluster.served["chunks", "sent"].increment()
        cluster.quarantined["wrong_bytes"].increment()
        metrics.traces.errors["deadline"].increment()
        metrics.missSeconds.observe(.seconds(100))
        mirror.requests["blob", "ok"].increment()
        metrics.serving.lostConnections["peers", "displaced"].increment()
        metrics.mirror([.selfEvents: 3, .oldestBlockedMilliseconds: 1500])
        BypassedPulls.declareMetric(in: metrics.registry, of: nil)
        return try PrometheusText(metrics.registry.exposition())
    }

    @Test func thePageIsWellFormedAndKeepsTheConventions() throws {
        let page = try page()
        #expect(page.lint == [])
        let oldest = page.families.first { $0.name == "chunkd_gate_oldest_blocked_seconds" }
        #expect(oldest?.samples.map(\.value) == [1.5])
    }

    @Test func oneMetricCountsTheToleratedErrorsOfEveryProgram() {
        let metrics = AgentMetrics()
        metrics.mirror([.toleratedErrors: 4])
        #expect(metrics.registry.exposition().contains(#"chunkd_tolerated_errors_total{program="chunkgate"} 4"#))
        #expect(metrics.registry.declarations.count { $0.name.contains("tolerated") } == 1)
    }

    @Test func theProgramDescribesEveryMetricWithItsTypeAndLabelsAndNoOther() throws {
        let described = SelfDescription().metrics.map { [$0.name, $0.type] + $0.labels.map(\.name) }
        let exposed = try page().families.map { family in
            let labels = Set(family.samples.map { $0.labels.map(\.name).filter { $0 != "le" } })
            return [family.name, family.type] + (labels.count == 1 ? labels.first ?? [] : ["?"])
        }
        #expect(Set(described).subtracting(exposed) == [], "described, and not exposed so")
        #expect(Set(exposed).subtracting(described) == [], "exposed, and not described so")
    }
}
