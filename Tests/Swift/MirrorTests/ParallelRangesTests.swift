import ChunkCore
import HTTPTransfer
import OCISpec
import TestSupport
import Testing

@testable import Mirror
@testable import PullTestSupport

@Suite("containerd gets a layer in one response", .timeLimit(.minutes(3))) struct ParallelRangesTests {
    @Test(arguments: [
        ("containerd/v2.1.3", true), ("containerd/2.1.9+unknown", true), ("containerd/v2.10.0-k3s1", true),
        ("containerd/v3.0.0", true), ("containerd/v2.1.2", false), ("containerd/1.7.28", false),
        ("containerd/", false), ("containerd/2.2", false), ("containerd/99999999999999999999.2.3", false),
        ("containers/5.30.0", false),
    ])
    func onlySomeClientsDoWithoutALength(agent: String, isAvoidable: Bool) {
        #expect(ParallelRanges.areAvoidable(range: "bytes=0-", userAgent: agent) == isAvoidable)
        for range in ["bytes=0-9", nil] { #expect(!ParallelRanges.areAvoidable(range: range, userAgent: agent)) }
    }

    @Test func anOpenRangeHasNoLength() async throws {
        let directory = try TemporaryDirectory(prefix: "chunkd-mirror")
        let registry = try RegistryFixture.start()
        let image = try await PushedImage.push(to: registry, "app", layers: [600_000])
        let rig = try await MirrorRig(registry.host, directory: directory.path + "/m")
        for offset in [0, 1000] {
            let result: TransferResult = try await rig.ask(
                "/v2/app/blobs/\(image.digests[1])?ns=\(registry.host)", range: "bytes=\(offset)-",
                headers: [("User-Agent", "containerd/v2.3.4")])
            #expect(result.head.status == 206 && result.head.first("Content-Length") == nil)
            #expect(result.body == Array(image.blobs[1][offset...]))
        }
        try await rig.stop()
    }
}
