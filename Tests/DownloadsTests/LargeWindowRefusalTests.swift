import Testing

@testable import LayerPulls
@testable import Zstandard

@Suite struct LargeWindowRefusalTests {
    /// A retry would keep the pull from containerd for as long as the other layers stall.
    @Test func aRefusedLayerEndsItsDownloadAndBlamesNoSource() {
        let refusal = ZstandardError(.busy, "")
        var plan = LayerPlan(LayerPlan.Facts(repositories: 2, peerHasChunks: true, peerHasAllPieces: true))
        #expect(plan.step(after: LayerPuller.failure(refusal, hasPiecesFromPeers: true)) == .fail)
        #expect(!LayerPuller.isCorruption(refusal))
    }
}
