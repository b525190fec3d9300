import ClusterSimulator
import Testing

@Suite struct FleetTests {
    @Test func layersAreFoundWhileNodesAreReplaced() {
        let report = FleetSimulation.run(nodes: 80, builds: 40, churn: 0.5, seed: 1)
        #expect(report.isGood, "\(report.text)")
        #expect(report["replaced nodes"] == 53 && (report["registry copies"] ?? 0) >= 1)
    }

    /// Above 100 nodes, each node asks only one of the three trackers.
    @Test func nodesThatAskDifferentTrackersDivideALayer() {
        let report = FleetSimulation.run(nodes: 160, builds: 30, churn: 0, seed: 1)
        #expect(report["registry copies"] == 1, "\(report.text)")
    }
}
