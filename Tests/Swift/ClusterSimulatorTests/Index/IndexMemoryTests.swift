import ClusterSimulator
import Testing

/// The reports of `chunksim index`.
@Suite struct IndexMemoryTests {
    private func report(_ nodes: Int, _ images: Int, grows bytes: Int) -> SimulationReport {
        var calls = 0
        return IndexMemory.run(nodes: nodes, images: images, seed: 3) {
            calls += 1
            return 1_000_000 + (calls - 1) * bytes
        }
    }

    @Test func theGrowthOfTheProcessIsTheFigure() {
        let report = report(300, 4, grows: 3 << 20)
        #expect(report["memory of membership and index"] == 3)
        #expect(report.isGood, "\(report.text)")
        // Three images that all have and this node tracks, and what trackers named of the fourth.
        #expect((report["records"] ?? 0) >= 1_200)
        #expect((report["the index by its own count"] ?? 0) > 1_200 * 32 / 1_048_576.0)
    }

    @Test func moreThanTheTargetIsNotGood() { #expect(!report(50, 2, grows: 65 << 20).isGood) }

    @Test func allTrackersAreSoonToldAndThenLittleIsSaid() throws {
        let report = report(200, 100, grows: 0)
        #expect(try #require(report["after a start: all trackers told after"]) < 30)
        #expect(try #require(report["after a start: requests to trackers"]) > 100)
        #expect(try #require(report["then: requests to trackers per hour"]) < 300)
    }
}
