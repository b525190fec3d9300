import LinuxSystem
import Testing

@testable import Images

@Suite struct MirroredPieceTests {
    @Test func onlyTheMirrorReplacesAPieceOfItsDraft() throws {
        let draft = BlobDraft(try File.memory(name: "draft")) { _ in }
        for (byte, replaces, expected) in [(1, false, 1), (2, false, 1), (3, true, 3)] as [(UInt8, Bool, UInt8)] {
            let isWritten: Bool = try draft.write(0, replaces: replaces) { [byte] }
            #expect(isWritten == (byte == expected))
            #expect(try draft.file.bytes(at: 0, count: 1) == [expected])
        }
    }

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
