import Testing

@testable import Downloads

@Suite struct SpoolReaderTests {
    @Test func anUploadSurvivesAGapUnlessAPeerCanTakeOver() {
        #expect(SpoolReader.keepsWaiting(after: .seconds(10), isCompleteOnPeer: false))
        #expect(!SpoolReader.keepsWaiting(after: .seconds(10), isCompleteOnPeer: true))
        #expect(!SpoolReader.keepsWaiting(after: .seconds(25), isCompleteOnPeer: false))
    }
}
