import ChunkCore
import ClusterSimulator
import Gossip
import Testing

@Suite struct SurveyTests {
    @Test func tenThousandNodesAreSurveyedWithinTheLimits() throws {
        let report = try SurveySimulation.run(nodes: 10_000, images: 20, silentPercent: 1, seed: 1)
        #expect(report.isGood, "\(report.text)")
        #expect(report["answered"] == 9900 && report["timed out"] == 100 && report["open connections"] == 128)
        #expect(try #require(report["time"]) < 20)
        #expect(try #require(report["traffic of the asking node"]) < 70)
    }

    @Test func aSurveyEndsInTimeEvenIfHalfOfTheNodesHang() throws {
        let report = try SurveySimulation.run(nodes: 10_000, images: 0, silentPercent: 50, seed: 1)
        #expect(report.isGood && report["not asked"] != 0, "\(report.text)")
    }

    @Test func onlyLiveMembersAreAskedAndSuspectsLast() {
        let names = ["a", "b", "c", "d"].compactMap { NodeName($0) }
        var survey = Survey(
            members: zip(names, [MemberState.suspect, .dead, .left, .alive]).map { ($0, $1) }, now: .zero)
        let asked = survey.next(now: .zero)
        #expect(asked == [names[3], names[0]])
        survey.finish(names[3], failure: nil)
        survey.finish(names[3], failure: .timeout)
        survey.finish(names[0], failure: .invalidResponse)
        #expect(survey.isFinished && survey.failures == [names[0]: .invalidResponse, names[1]: .dead])
    }

    @Test func reportsAreBoundedInBothDirections() throws {
        let digest = try #require(Digest(rawBytes: [UInt8](repeating: 7, count: 32)))
        var image = NodeReport.Image(id: WireID(digest), rawBytes: 9, residentBytes: 4)
        (image.manifest, image.references) = (digest, ["r.example/a:1"])
        var report = NodeReport()
        (report.images, report.history) = ([image], [5: Downloads(registry: 1, peers: 2, stores: 3)])
        report.preheat = [.init(.ready, image: image.id, doneBytes: 1, totalBytes: 2), .init(.failed)]
        (report.summary.problems, report.summary.freeBytes) = (["disk_low"], .max)
        let bytes = report.encoded()
        #expect(try NodeReport(decoding: bytes + [1, 2, 3]) == report)
        let oversized = bytes + [UInt8](repeating: 0, count: NodeReport.maxBytes)
        let tooManyProblems = Array(bytes[..<88]) + [17] + [UInt8](repeating: 0, count: 100)
        for bad in bytes.indices.map({ Array(bytes[..<$0]) }) + [oversized, tooManyProblems] {
            #expect(throws: Survey.Failure.invalidResponse) { try NodeReport(decoding: bad) }
        }
        (report.summary.engine, report.summary.kernelDefect) = ("fuse", "short_reads")
        var measured = NodeReport()
        measured.summary.wire = NodeReport.Wire(plainPulls: 9, peers: 5, otherZones: 2)
        measured.summary.installerReason = "containerd does not use chunkd"
        #expect(try NodeReport(decoding: measured.encoded()) == measured)
        #expect(try NodeReport(decoding: report.encoded() + [1]) == report)
        image.references = Array(repeating: String(repeating: "é", count: 300), count: 9)
        report.images = Array(repeating: image, count: 600)
        #expect((100..<200).contains(try NodeReport(decoding: report.encoded()).images.count))
    }

    @Test(arguments: [nil, NodeReport.Budget(bytes: 9, usedBytes: 4)])
    func theSavingFollowsAllThatOlderReleasesRead(budget: NodeReport.Budget?) throws {
        var report = NodeReport()
        report.images = [
            NodeReport.Image(
                id: WireID(try #require(Digest(hex: String(repeating: "a", count: 64)))), rawBytes: 9, residentBytes: 4)
        ]
        report.summary.budget = budget
        let older = report
        report.summary.lifetime = NodeReport.Lifetime(sent: 1, plain: .max)
        report.images[0].registryBytes = 3
        #expect(report.encoded().starts(with: older.encoded()))
        #expect(try NodeReport(decoding: report.encoded()) == report)
        #expect(try NodeReport(decoding: report.encoded().dropLast()) == older)
        report.images[0].references = Array(repeating: String(repeating: "a", count: 255), count: 4)
        report.images = Array(repeating: report.images[0], count: 600)
        #expect(try NodeReport(decoding: report.encoded()).summary == report.summary)
    }

    @Test func historyKeepsTheGrowthOfTheLastHalfHour() {
        var history = TrafficHistory()
        for step in UInt64(0)..<1000 { history.record(Downloads(peers: 7 * step), unixSeconds: 5 * step) }
        #expect(history.intervals.count == 180 && history.intervals[499] == Downloads(peers: 14))
        history.record(Downloads(peers: 7 * 999), unixSeconds: 9000)
        #expect(history.intervals.isEmpty)
    }
}
