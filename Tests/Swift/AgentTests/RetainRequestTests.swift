import AgentTelemetry
import ChunkCore
import ControlAPI
import Gossip
import Images
import Integrity
import Telemetry
import Testing

@testable import Agent
@testable import Cluster
@testable import Settings

@Suite struct RetainRequestTests {
    /// A report of one image, which has no state of retention without `copies`.
    private func report(budget: UInt64?, copies: UInt8?) -> NodeReport {
        var report = NodeReport()
        report.summary.wire = NodeReport.Wire(plainPulls: 0, peers: 0, otherZones: 0)
        report.summary.budget = budget.map { NodeReport.Budget(bytes: $0, usedBytes: $0 / 2) }
        report.images = [NodeReport.Image(id: WireID(SHA256.hash([1])), rawBytes: 9, residentBytes: 4)]
        report.images[0].retention = copies.map {
            NodeReport.Retention(copies: $0, wantedCopies: 2, retainedBytes: 3, reason: $0 < 2 ? "copying" : "")
        }
        return report
    }

    @Test func retentionFollowsTheFieldsThatOlderReleasesKnow() throws {
        let old = report(budget: nil, copies: nil)
        var new = report(budget: 8, copies: 1)
        #expect(try NodeReport(decoding: new.encoded()) == new && new.encoded().starts(with: old.encoded()))
        for length in old.encoded().count..<new.encoded().count {
            #expect(try NodeReport(decoding: Array(new.encoded().prefix(length))) == old)
        }
        new.images[0].references = [String(repeating: "a", count: 250)]
        new.images = Array(repeating: new.images[0], count: NodeReport.maxImages)
        let fitting = try NodeReport(decoding: new.encoded()).images
        #expect(fitting.count < NodeReport.maxImages && fitting.last == new.images[0])
    }

    @Test func theViewShowsTheFewestCopiesThatAHolderCounts() {
        func view(_ reports: NodeReport...) -> ImageRetention? {
            var result = SurveyResult(tally: ClusterTally(unixSeconds: 0))
            for report in reports { result.tally.add(report, name: "a", zone: "", version: "") }
            return result.reply(for: []).images[0].retention
        }
        let worker = report(budget: 0, copies: 0)
        let holder = report(budget: 8, copies: 2)
        #expect(view(report(budget: nil, copies: nil)) == nil)
        #expect(view(report(budget: 0, copies: nil))?.reason == "not_requested")
        #expect(view(worker, holder, worker) == ImageRetention(copies: 2, wantedCopies: 2, retainedBytes: 3))
        #expect(view(holder, report(budget: 8, copies: 1), holder)?.copies == 1)
    }

    @Test func onlyALastingRefusalEndsTheWait() throws {
        var wait = RetentionWait(for: "a", hasIndexer: true)
        let reasons: [RetentionProgress.Reason] = [.noSpace, .copying, .unauthorized, .noIndex, .noIndex, .noSpace]
        for (step, reason) in reasons.enumerated() { try wait.check(reason, now: RetentionWait.timeout * step) }
        #expect(throws: ControlError.self) { try wait.check(.noSpace, now: RetentionWait.timeout * reasons.count) }
        wait = RetentionWait(for: "a", hasIndexer: false)
        #expect(throws: ControlError.self) { try wait.check(.unshared, now: .zero) }
        #expect(throws: ControlError.self) { try wait.check(.noIndex, now: RetentionWait.timeout) }
    }

    @Test func aRetainedEntryPreheatsOnlyTheNodesThatItAsksFor() throws {
        var settings = AgentSettings.defaults.preheat
        let list = """
            - {image: r.example/only, retain: true}
            - {image: r.example/zoned, retain: true, zones: [a]}
            - r.example/twice
            - {image: r.example/twice, retain: true}
            - {image: r.example/plain, retain: false}
            """
        settings.images = try YAMLDocument.preheatList(list, file: "list")
        let items = PreheatSelection(settings, PreheatFiles(), zone: "a").items
        #expect(items.map(\.isSelected) == [false, true, true, true])
        #expect(items.map(\.isRetained) == [true, true, true, false])
    }

    @Test func aSeriesReturnsToZeroWhenItsImagesAdvance() {
        let registry = MetricsRegistry()
        let metrics = RetentionMetrics(registry)
        metrics.set(nil, images: [ImageRetention(copies: 0, wantedCopies: 2, retainedBytes: 0, reason: "copying")])
        metrics.set(nil, images: [ImageRetention(copies: 2, wantedCopies: 2, retainedBytes: 9)])
        for line in [#"{copies="0",reason="copying"} 0"#, #"{copies="2",reason="none"} 1"#] {
            #expect(registry.exposition().contains(line))
        }
    }
}
