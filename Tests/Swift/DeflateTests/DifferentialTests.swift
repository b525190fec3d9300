import CZlib
import Deflate
import TestSupport
import Testing

@Suite("ISA-L and zlib accept the same streams, with the same bytes")
struct DifferentialTests {
    private let seed = SeededGenerator.seedOfThisRun(environment: [:])

    private func read(
        _ stream: [UInt8], from point: InflatePoint = .start, cut: Cut, pointsEvery spacing: UInt64 = .max
    ) -> Reading {
        var result = Reading([])
        do {
            var reader = try SpanReader(from: point, limit: 1 << 30)
            reader.notePoints(every: spacing)
            for piece in cut.pieces(of: stream.dropFirst(Int(point.firstByte))) {
                try piece.withUnsafeBytes { try reader.feed($0) { result.output += $0 } }
            }
            result.points = reader.takePoints()
        } catch { result.error = (error as? DeflateError)?.code }
        return result
    }

    private func compare(_ stream: [UInt8], cut: Cut, _ note: String) {
        // The empty member is lookahead for a stream whose damage hides its end.
        let expected = Reading(stream)
        let found = read(expected.error == nil ? stream : stream + gzip([]), cut: cut)
        let isSame = expected.isAtEnd ? found.output == expected.output : expected.output.starts(with: found.output)
        #expect(found.error == expected.error && (found.error != nil || isSame), "\(note), \(cut), seed \(seed)")
    }

    @Test(arguments: GzipKind.allCases) func everyFlippedBitHasTheSameResult(kind: GzipKind) {
        var random = SeededGenerator(seed: seed)
        let stream = kind.pack((0..<400).map { _ in UInt8.random(in: 97...100, using: &random) })
        for bit in 0..<stream.count * 8 {
            var damaged = stream
            damaged[bit / 8] ^= UInt8(1) << UInt8(bit % 8)
            compare(damaged, cut: bit % 3 == 0 ? .every(7) : .whole, "bit \(bit)")
        }
    }

    @Test(arguments: GzipKind.allCases) func bothResumeAtThePointsOfISAL(kind: GzipKind) {
        var random = SeededGenerator(seed: seed)
        let bytes = random.compressibleBytes(40_000) + random.bytes(3000) + [UInt8](repeating: 0, count: 100_000)
        let stream = kind.pack(bytes) + gzip(bytes, memory: 9)
        let all = bytes + bytes
        for cut in [Cut.every(1), .every(8192), .random(seed: seed)] {
            let whole = read(stream, cut: cut, pointsEvery: 20_000)
            #expect(whole.error == nil && whole.points.first == .start && whole.points.count > 2, "\(cut)")
            for point in whole.points {
                let rest = Array(all[Int(point.output)...])
                let isSame =
                    Reading(stream, from: point).output == rest && read(stream, from: point, cut: .whole).output == rest
                #expect(isSame, "from \(point.output), \(cut), seed \(seed)")
            }
        }
    }

    @Test func aMemberHeaderWithAllFieldsMayBeCutAnywhere() {
        let fields: [UInt8] = [31, 139, 8, 0x1E, 0, 0, 0, 0, 0, 3, 2, 0, 7, 7] + Array("name\0comment\0".utf8)
        let sum = crc32(0, fields, uInt(fields.count))
        let header: [UInt8] = fields + [UInt8(sum & 0xFF), UInt8(sum >> 8 & 0xFF)]
        let member: [UInt8] = header + gzip([1, 2, 3]).dropFirst(10)
        for size in 1...member.count { #expect(read(member + member, cut: .every(size)).output == [1, 2, 3, 1, 2, 3]) }
    }

    @Test func aBlockMayEndAnywhereAroundTheEndOfABuffer() {
        let letters = SeededGenerator.noise(40).map { $0 & 1 }
        for end in [64 << 10, GzipReader.maxPiece] {
            for size in end - 45...end {
                let member = gzip([UInt8](repeating: 0, count: size) + letters, memory: 9)
                compare(member + member, cut: .whole, "\(size) zeros")
            }
        }
    }
}
