import ChunkCore
import Integrity
import LinuxSystem
import OCISpec
import Testing

@testable import Downloads

@Suite struct PieceTableTests {
    private let table = PieceTable(Descriptor(mediaType: "", digest: SHA256.hash([1]), size: 1))
    private let buffer: PieceTable.Location
    private let stored: PieceTable.Location

    init() throws {
        buffer = PieceTable.Location(file: try File.memory(name: "buffer"), offset: nil)
        stored = PieceTable.Location(file: try File.memory(name: "spool"), offset: 0)
    }

    @Test func onlyAFetchLeadsToTheOriginOrToMemory() {
        for next in [PieceState.atOrigin, .buffered] {
            #expect(PieceState.allCases.allSatisfy { $0.isFetching || !$0.mayBecome(next) })
        }
        #expect(PieceState.allCases.allSatisfy { $0 == .missing || $0.mayBecome(.missing) })
        #expect(!table.move(0, from: nil, to: buffer))
    }

    @Test func aPieceIsFetchedOnceUntilItsAttemptEnds() throws {
        let attempt = try #require(table.attempt(0))
        table.note(attempt, isAtOrigin: true)
        #expect(table.state(of: 0) == .atOrigin && table.attempt(0) == nil)
        table.end(attempt)
        let next = try #require(table.attempt(0))
        #expect(table.finish(next, at: stored, from: nil, nil))
        table.end(next)
        #expect(table.state(of: 0) == .stored && table.attempt(0) == nil)
    }

    @Test func aLateFetchDoesNotReplaceAStoredPiece() throws {
        _ = table.request(0)
        let attempt = try #require(table.attempt(0))
        table.move(0, from: nil, to: stored)
        table.note(attempt, isAtOrigin: true)
        #expect(!table.finish(attempt, at: buffer, from: nil, nil))
        #expect(table.held[0]?.file === stored.file)
    }

    @Test func aPieceThatWasInFlightAtAMismatchIsDropped() throws {
        let attempt = try #require(table.attempt(0))
        _ = table.noteDigestMismatch([:])
        #expect(!table.finish(attempt, at: stored, from: nil, nil))
        table.end(attempt)
        #expect(table.state(of: 0) == .missing)
    }

    @Test(arguments: [true, false]) func aPeerIsJudgedByAPieceThatWasNotKept(isHonest: Bool) throws {
        let peer = try #require(NodeName("peer"))
        _ = table.request(0)
        let first = try #require(table.attempt(0))
        #expect(try table.finish(first, at: buffer, from: peer, fingerprint(isHonest ? 1 : 2)))
        table.move(0, from: nil, to: nil)
        _ = table.noteDigestMismatch([:])
        let again = try #require(table.attempt(0))
        #expect(again.route == .origin && again.isDisputed)
        #expect(try table.finish(again, at: buffer, from: nil, fingerprint(1)))
        #expect(table.confirm() == (isHonest ? [:] : [peer: [0]]))
    }

    private func fingerprint(_ last: UInt8) throws -> PieceFingerprint {
        let file = try File.memory(name: "piece")
        try file.writeAll([last], at: 300_000)
        return try PieceFingerprint(0..<300_001, of: file)
    }

    @Test func aChecksumOfAFileIsThatOfItsBytes() throws {
        let (file, bytes) = (try File.memory(name: "piece"), (0..<300_001).map { UInt8(truncatingIfNeeded: $0 / 7) })
        try file.writeAll(bytes, at: 5)
        #expect(try PieceChecksum(5..<300_006, of: file) == PieceChecksum(bytes))
        #expect(throws: SystemError.self) { try PieceChecksum(5..<300_007, of: file) }
    }
}
