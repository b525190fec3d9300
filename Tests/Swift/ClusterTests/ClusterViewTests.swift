import ChunkCore
import ControlAPI
import Gossip
import Integrity
import Testing

@testable import Agent
@testable import Cluster

@Suite struct ClusterViewTests {
    private static func digest(_ text: String) -> Digest { SHA256.hash(Array(text.utf8)) }

    @Test func aPublicImageDoesNotRevealItsNameInAnotherRepository() {
        let digest = Self.digest("a")
        var stat = StatReply()
        stat.images = [
            ImageSummary(
                manifestDigest: digest, references: ["r.example/app-secret:1", "r.example/app:1"], mounted: true,
                tainted: false, pinned: false, quarantined: false, mountPath: "", bootstrapBytes: 0, blobs: [])
        ]
        let report = NodeReport(
            LocalStatus(stat: stat, preheat: [], freeBytes: 0),
            shared: [digest: ImageIdentity(id: WireID(digest), publicRepository: "r.example/app")], isForPeers: true)
        #expect(report.images.map(\.references) == [["r.example/app:1"]])
    }

    @Test(arguments: [true, nil]) func anUnfinishedPullIsNoCopy(lowerLayersOnly: Bool?) {
        var stat = StatReply()
        stat.images = [
            ImageSummary(
                manifestDigest: Self.digest("a"), references: ["r.example/app:1"], mounted: true, tainted: false,
                pinned: false, quarantined: false, mountPath: "", bootstrapBytes: 0, blobs: [])
        ]
        stat.images[0].lowerLayersOnly = lowerLayersOnly
        let report = NodeReport(LocalStatus(stat: stat, preheat: [], freeBytes: 0), shared: [:], isForPeers: false)
        #expect(report.images.isEmpty == (lowerLayersOnly == true))
    }

    @Test func preheatEntriesAreMatchedByImageOrElseByPosition() {
        let (new, old) = (WireID(Self.digest("new")), WireID(Self.digest("old")))
        let lists: [[NodeReport.Preheat]] = [
            [.init(.notSelected)], [.init(.ready, image: new)], [.init(.ready, image: old)], [.init(.downloading)], [],
            [.init(.notSelected), .init(.ready, image: new)],
        ]
        var result = SurveyResult(tally: ClusterTally(unixSeconds: 0))
        result.entries = [PreheatStatus(reference: "r.example/a:2", state: .notSelected)]
        for (number, list) in lists.enumerated() {
            var report = NodeReport()
            report.preheat = list
            result.tally.add(report, name: "\(number)", zone: "", version: "")
        }
        #expect(result.referencesToLookUp(for: []) == ["r.example/a:2"])
        func states(_ outcome: ImageLookup.Outcome) -> [String] {
            result.lookups = ["r.example/a:2": outcome]
            return result.reply(for: []).preheat[0].nodes.sorted { $0.node < $1.node }.map(\.state)
        }
        #expect(states(.found([new: Self.digest("m")])) == ["ready", "outdated", "downloading", "outdated", "ready"])
        #expect(states(.failed) == ["unverified", "unverified", "downloading", "outdated", "outdated"])
        #expect(states(.unauthorized) == ["ready", "ready", "downloading", "outdated", "outdated"])
    }

    @Test func theReplyForTenThousandNodesIsBoundedAndKeepsTheStragglers() throws {
        var result = SurveyResult(tally: ClusterTally(unixSeconds: 0))
        let ids = (0..<5).map { WireID(Self.digest("\($0)")) }
        for number in 0..<10_000 {
            var report = NodeReport()
            report.summary.cacheBytes = .max
            report.images = ids.map { .init(id: $0, rawBytes: 9, residentBytes: number == 9999 ? 1 : 9) }
            result.tally.add(report, name: "node-\(number)", zone: "", version: "")
        }
        let reply = result.reply(for: [])
        #expect(reply.images.flatMap(\.nodes).count <= SurveyResult.maxRows)
        #expect(reply.images.count { $0.completeCount == 9999 && $0.nodes[0].node == "node-9999" } == 5)
        #expect(try ControlJSON.encode(reply).count < 8 << 20)
        #expect(result.reply(for: [ids[2].short]).images.map(\.nodes.count) == [10_000])
    }

    @Test func aResidencyCellIsEmptyOrFullOnlyIfAllItsChunksAre() {
        #expect(ResidencyMaps.cells([]).isEmpty)
        #expect(ResidencyMaps.cells([(3, [0b101]), (1, []), (1, nil)]) == [100, 0, 100, 0, 100])
        let cells = ResidencyMaps.cells([(401, [1]), (512 * 200 - 401, nil)])
        #expect(cells.count == 512 && cells.starts(with: [1, 0, 99, 100]))
    }
}
