import ChunkCore
import Integrity
import Testing

@testable import Gate

@Suite struct SyncStepsTests {
    private func bits(_ chunks: some Sequence<Int>) -> [UInt8] {
        chunks.reduce(into: [UInt8](repeating: 0, count: 16)) { $0[$1 / 8] |= 1 << ($1 % 8) }
    }

    /// For 128 chunks of 1 MiB.
    private func steps(durable: Range<Int>) throws -> SyncSteps {
        let digest: Digest = SHA256.hash([UInt8]())
        let index = try ChunkIndex(chunks: (1...UInt64(128)).map { (end: $0 << 20, digest: digest) })
        return SyncSteps(ChunkBoundaries(index), durable: bits(durable))
    }

    @Test func aStepHasFourMebibytesOfNewChunks() throws {
        var steps = try steps(durable: 0..<10)
        let pass = steps.nextPass(resident: bits(Array(0..<24) + [50, 60, 127]))
        let mebibytes: [Range<UInt64>]? = pass?.map { $0.lowerBound >> 20..<$0.upperBound >> 20 }
        #expect(mebibytes == [10..<14, 14..<18, 18..<22, 22..<61, 127..<128])
    }

    @Test func passesEndWhenLittleIsLeftOrTheyDoNotShrink() throws {
        func counts(_ ends: [Int]) throws -> [Int?] {
            var steps = try steps(durable: 0..<0)
            return ends.map { steps.nextPass(resident: bits(0..<$0))?.count }
        }
        #expect(try counts([64, 96, 111]) == [16, 8, nil])
        #expect(try counts([64, 113]) == [16, nil])
    }
}
