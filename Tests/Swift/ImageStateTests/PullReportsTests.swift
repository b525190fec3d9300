import ChunkCore
import ControlAPI
import Integrity
import Testing

@testable import ImageState

@Suite struct PullReportsTests {
    private let manifest = SHA256.hash([1])
    private let layer = SHA256.hash([2])
    private let name = "registry.example/app:1"
    private let handover = ExplainedPull(layer: nil, method: "containerd", whyNotLazy: "the registry is silent")

    @Test func aDownloadThatOutlivesItsPullHidesNoHandover() {
        let reports = PullReports()
        let download = ExplainedPull(layer: layer, method: "download")
        reports.note(handover, of: manifest, name: name)
        reports.note(download, of: manifest)
        #expect(reports.leftToContainerd(name) == [download, handover])
        #expect(reports.leftToContainerd("\(manifest)") == [download, handover])
    }

    @Test func aLaterPullByChunkdEndsTheHandover() {
        let reports = PullReports()
        reports.note(handover, of: manifest, name: name)
        reports.forgetHandover(of: manifest)
        #expect(reports.leftToContainerd(name) == nil)
    }
}
