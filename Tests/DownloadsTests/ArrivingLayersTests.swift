import Testing

@testable import Downloads

@Suite struct ArrivingLayersTests {
    @Test func anUploadSurvivesAGapUnlessAPeerCanTakeOver() {
        #expect(ArrivingLayers.keepsWaiting(after: .seconds(10), isCompleteOnPeer: false))
        #expect(!ArrivingLayers.keepsWaiting(after: .seconds(10), isCompleteOnPeer: true))
        #expect(!ArrivingLayers.keepsWaiting(after: .seconds(25), isCompleteOnPeer: false))
    }
}
