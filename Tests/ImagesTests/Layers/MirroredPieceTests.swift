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

    @Test func aSlowOriginDoesNotCountAgainstPeers() {
        func seconds(_ pace: OriginPace) -> [Int64?] {
            [false, true].map { pace.timeForPeers(usual: .seconds(30), werePeersLate: $0)?.components.seconds }
        }
        #expect(seconds(.unknown) == [300, nil])
        #expect(seconds(OriginPace(pieceTime: .seconds(1))) == [30, nil])
        #expect(seconds(OriginPace(pieceTime: .seconds(40))) == [300, 300])
    }
}
