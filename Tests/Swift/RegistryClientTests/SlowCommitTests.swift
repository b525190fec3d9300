import TestSupport
import Testing

@testable import RegistryClient

@Suite(.timeLimit(.minutes(2))) struct SlowCommitTests {
    @Test(arguments: [false, true])
    func aBlobIsSentOnceThoughItsCommitOutlastsTheTimeout(gatewayGivesUp: Bool) async throws {
        let blob: HostedBlob = try HostedBlob(
            .plain, ["commit_seconds": "1.5", "gateway_gives_up": "\(gatewayGivesUp)"], firstByte: .seconds(1))
        #expect(try await blob.push())
        #expect(try await !blob.push())
        #expect(blob.registry.requests.largeUploads.count == 1)
        try await blob.read()
    }

    @Test func aRefusedBlobIsNotSentAgain() async throws {
        let blob: HostedBlob = try HostedBlob(.plain, ["max_blob": "1000"])
        let error: RegistryError? = await #expect(throws: RegistryError.self) { try await blob.push() }
        #expect(error?.status == 413)
        #expect(blob.registry.requests.largeUploads.count == 1)
    }
}
