import Testing

@testable import Images

@Suite struct ArrivingLayersTests {
    @Test func aPullNeedsAllCoresOfASmallMachineUntilItStalls() {
        let pull = ArrivingLayers([:])
        let start: ContinuousClock.Instant = .now
        #expect(pull.needsAllCores(layers: 1, cores: 2, at: start + .seconds(60)))
        pull.noteProgress(at: start)
        #expect(pull.needsAllCores(layers: 1, cores: 2, at: start + .seconds(1)))
        #expect(!pull.needsAllCores(layers: 1, cores: 2, at: start + .seconds(4)))
        #expect(!pull.needsAllCores(layers: 1, cores: 4, at: start))
        #expect(pull.needsAllCores(layers: 2, cores: 4, at: start))
        #expect(!pull.needsAllCores(layers: 20, cores: 8, at: start))
    }

    @Test func anUploadSurvivesAGapUnlessAPeerCanTakeOver() {
        #expect(ArrivingLayers.keepsWaiting(after: .seconds(10), isCompleteOnPeer: false))
        #expect(!ArrivingLayers.keepsWaiting(after: .seconds(10), isCompleteOnPeer: true))
        #expect(!ArrivingLayers.keepsWaiting(after: .seconds(25), isCompleteOnPeer: false))
    }
}
