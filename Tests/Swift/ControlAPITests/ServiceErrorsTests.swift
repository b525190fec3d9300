import AgentTelemetry
import Telemetry
import Testing

@testable import ControlAPI

@Suite struct ServiceErrorsTests {
    @Test func eachKnownServiceHasItsOwnCount() {
        let metrics = AgentMetrics()
        for service in ["csi", "watchdog", "stranger"] {
            metrics.snapshots.mirror(ToleratedErrorsRequest(service: service, total: UInt64(service.count)))
        }
        let text: String = metrics.registry.exposition()
        #expect(text.contains(#"chunkd_tolerated_errors_total{program="csi"} 3"#))
        #expect(text.contains(#"chunkd_tolerated_errors_total{program="watchdog"} 8"#))
        #expect(!text.contains("stranger"))
    }
}
