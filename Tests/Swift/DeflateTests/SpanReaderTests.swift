import Deflate
import Testing
import TestSupport

@Suite("The fast reader gives the bytes that follow a point")
struct SpanReaderTests {
    private let seed = SeededGenerator.seedOfThisRun(environment: [:])

    private func read(
        _ stream: [UInt8], from point: InflatePoint, cut: Cut = .whole, limit: UInt64 = 1 << 30
    ) throws -> [UInt8] {
        var output: [UInt8] = []
        var reader = try SpanReader(from: point, limit: limit)
        for piece in cut.pieces(of: stream.dropFirst(Int(point.firstByte))) {
            try piece.withUnsafeBytes { try reader.feed($0) { output += $0 } }
        }
        return output
    }

    @Test(arguments: GzipKind.allCases) func everyPointGivesTheRestAndTheNextMember(kind: GzipKind) throws {
        var random = SeededGenerator(seed: seed)
        let first = random.compressibleBytes(60_000) + random.bytes(5000) + [UInt8](repeating: 0, count: 300_000)
        let second = random.compressibleBytes(3000)
        let (stream, bytes) = (kind.pack(first) + gzip(second), first + second)
        let points = Reading(stream, pointsEvery: 9001).points
        #expect(points.count > 10)
        for (number, point) in points.enumerated() {
            let thin = point.thinned(Array(stream[Int(point.firstByte)...].prefix(InflatePoint.following)))
            for cut in [Cut.whole, .random(seed: seed &+ UInt64(number))] + (number % 16 == 1 ? [.every(1)] : []) {
                let isRight = try isRest(read(stream, from: thin, cut: cut), of: bytes, after: point)
                #expect(isRight, "\(kind), point \(number), \(cut), bytes of seed \(seed)")
            }
        }
    }

    @Test func theInstalledISALPassesTheSelfTest() { #expect(SpanReader.isISALUsable) }

    @Test func zlibStandsInForAnUnusableISAL() throws {
        var random = SeededGenerator(seed: seed)
        let bytes: [UInt8] = random.compressibleBytes(100_000)
        let stream: [UInt8] = gzip(bytes)
        var output: [UInt8] = []
        var reader = try SpanReader(from: .start, limit: 1 << 30, usesISAL: false)
        reader.notePoints(every: 30_000)
        try stream.withUnsafeBytes { try reader.feed($0) { output += $0 } }
        let points: [InflatePoint] = reader.takePoints()
        #expect(output == bytes && points.count == 4)
        for point in points { #expect(try isRest(read(stream, from: point), of: bytes, after: point)) }
    }

    /// An index says where chunks are complete for zlib.
    @Test(arguments: GzipKind.allCases) func aFewMoreBytesGiveAllThatZlibGives(kind: GzipKind) throws {
        var random = SeededGenerator(seed: seed)
        // Few different bytes without repetitions have short codes, which ISA-L decodes together.
        let stream = kind.pack(random.bytes(30_000).map { $0 & 15 })
        let point = try #require(Reading(stream, pointsEvery: 5001).points.dropFirst().first)
        for end in Int(point.input) + 1..<Int(point.input) + 400 {
            let slow = Reading(Array(stream[..<end]), from: point).output
            let fast = try read(Array(stream.prefix(end + Int(SpanReader.lookahead))), from: point)
            #expect(fast.starts(with: slow), "\(kind), \(end) bytes, seed \(seed)")
        }
    }

    @Test func garbageTheLimitAndImpossiblePointsAreErrors() throws {
        var random = SeededGenerator(seed: seed)
        let stream = gzip(random.compressibleBytes(50_000))
        var point = try #require(Reading(stream, pointsEvery: 5000).points.last { $0.header != nil })
        func code(_ body: () throws -> [UInt8]) -> DeflateError.Code? {
            do { _ = try body() } catch { return (error as? DeflateError)?.code }
            return nil
        }
        #expect(code { try read(stream + [0, 0], from: point) } == .badStream)
        #expect(code { try read(stream, from: point, limit: 49_999) } == .limitExceeded)
        #expect(code { try read(stream, from: point, limit: 50_000) } == nil)
        // The type of this block does not exist.
        point.header = BlockHeader(bytes: [7], bitCount: 3)
        #expect(code { try read(stream, from: point) } == .badStream)
        point.bits = 8
        #expect(code { try read(stream, from: point) } == .badPoint)
    }
}
