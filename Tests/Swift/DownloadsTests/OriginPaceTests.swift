import Testing

@testable import Downloads

@Suite struct OriginPaceTests {
    @Test(arguments: zip([1, 15, 40, 200], [30, 30, 80, 300]))
    func onlyASlowOriginGivesPeersMoreTime(pieceSeconds: Int, waitSeconds: Int) {
        var pace = OriginPace()
        #expect(pace.timeForPeers(usual: .seconds(30)) == .seconds(30))
        pace.notePiece(took: .seconds(pieceSeconds))
        #expect(pace.timeForPeers(usual: .seconds(30)) == .seconds(waitSeconds))
    }

    @Test(arguments: zip([10, 800, 2000], [30, 30, 128]))
    func oneProbeStandsInForAPiece(milliseconds: Int, waitSeconds: Int) {
        var pace = OriginPace()
        let begun: [Bool] = [pace.beginProbe(), pace.beginProbe()]
        pace.noteProbe(took: .milliseconds(milliseconds))
        #expect(begun == [true, false] && !pace.hasPiece)
        #expect(pace.timeForPeers(usual: .seconds(30)) == .seconds(waitSeconds))
    }
}
