import Deflate
import Testing
import TestSupport

@Suite("Reading from a point gives the bytes that follow it")
struct InflatePointTests {
    private static let spacing: UInt64 = 5000

    @Test(arguments: GzipKind.allCases) func everyPointGivesTheRest(kind: GzipKind) {
        let seed = SeededGenerator.seedOfThisRun(environment: [:])
        var random = SeededGenerator(seed: seed)
        let bytes = random.compressibleBytes(35_000) + random.bytes(5000) + random.compressibleBytes(10_000)
        let stream = kind.pack(bytes)
        let whole = Reading(stream, pointsEvery: Self.spacing)
        #expect(whole.output == bytes && whole.points.count > 3, "seed \(seed)")
        for (number, point) in whole.points.enumerated() {
            let isLast = number == whole.points.count - 1
            for cut in [Cut.whole, .random(seed: seed &+ UInt64(number))] + (isLast ? [.every(1)] : []) {
                let reading = Reading(stream, from: point, cut: cut, pointsEvery: Self.spacing)
                let place = "\(kind), point \(number), \(cut), bytes of seed \(seed)"
                #expect(reading.error == nil && reading.isAtEnd, "\(place)")
                #expect(isRest(reading.output, of: bytes, after: point), "\(place)")
                // The start of the stream is a point for every reader that begins there.
                #expect(reading.points == Array(whole.points[(number == 0 ? 0 : number + 1)...]), "\(place)")
            }
        }
    }

    @Test(arguments: GzipKind.allCases) func aThinnedPointGivesTheRestToo(kind: GzipKind) {
        let seed = SeededGenerator.seedOfThisRun(environment: [:])
        var random = SeededGenerator(seed: seed)
        let bytes = random.compressibleBytes(150_000) + random.bytes(80_000) + random.compressibleBytes(70_000)
        let stream = kind.pack(bytes)
        var (before, after) = (0, 0)
        for point in Reading(stream, pointsEvery: 20_000).points {
            let thin = point.thinned(Array(stream[Int(point.firstByte)...].prefix(InflatePoint.following)))
            let reading = Reading(stream, from: thin)
            #expect(reading.error == nil && isRest(reading.output, of: bytes, after: point), "\(kind), seed \(seed)")
            before += point.window.count { $0 != 0 }
            after += thin.window.count { $0 != 0 }
        }
        #expect(after < before || before == 0, "nothing was left out")
    }

    @Test(arguments: GzipKind.allCases) func pointsDoNotDependOnTheCut(kind: GzipKind) {
        let seed = SeededGenerator.seedOfThisRun(environment: [:])
        var random = SeededGenerator(seed: seed)
        let bytes = random.compressibleBytes(50_000)
        let stream = kind.pack(bytes)
        for spacing in [1000, 5000, 5001, 40_000] as [UInt64] {
            let expected = Reading(stream, pointsEvery: spacing).points
            #expect(expected.first == InflatePoint(output: 0, input: 0, bits: 0, window: []))
            for (point, next) in zip(expected, expected.dropFirst()) {
                #expect(next.output - point.output >= spacing, "seed \(seed)")
            }
            for cut in [Cut.every(1), .every(7), .random(seed: seed)] {
                let reading = Reading(stream, cut: cut, pointsEvery: spacing)
                #expect(reading.points == expected, "every \(spacing) bytes, \(cut), bytes of seed \(seed)")
                #expect(reading.output == bytes, "every \(spacing) bytes, \(cut), bytes of seed \(seed)")
            }
        }
    }

    @Test("a point lies where it is due, however long the blocks are", arguments: [1, 6, 9] as [Int32])
    func pointsLieWithinBlocks(level: Int32) {
        let seed = SeededGenerator.seedOfThisRun(environment: [:])
        var random = SeededGenerator(seed: seed)
        let bytes = random.compressibleBytes(100_000) + [UInt8](repeating: 0, count: 50_000)
        let outputs = Reading(gzip(bytes, level: level, memory: 9), pointsEvery: 5000).points.map(\.output)
        #expect(outputs.count > 25, "seed \(seed)")
        #expect(zip(outputs, outputs.dropFirst()).allSatisfy { $1 - $0 < 5000 + 258 }, "seed \(seed)")
    }

    @Test(arguments: GzipKind.allCases) func aPointIsMovedForward(kind: GzipKind) throws {
        let seed = SeededGenerator.seedOfThisRun(environment: [:])
        var random = SeededGenerator(seed: seed)
        let bytes = random.compressibleBytes(60_000) + random.bytes(20_000)
        let stream = kind.pack(bytes)
        for point in Reading(stream, pointsEvery: 20_000).points.dropLast() {
            let offset = point.output + UInt64.random(in: 0..<20_000, using: &random)
            let moved = point.advanced(to: offset, stream.dropFirst(Int(point.firstByte)))
            #expect(moved.output <= offset && offset - moved.output < 2 * 258, "\(kind), seed \(seed)")
            let reading = Reading(stream, from: moved)
            #expect(reading.error == nil && isRest(reading.output, of: bytes, after: moved), "\(kind), seed \(seed)")
        }
    }

    @Test func aBoundaryRightAtTheSpacingIsAPoint() {
        let bytes = SeededGenerator.noise(20_000)
        let expected: [UInt64] = [0, 5000, 10_000, 15_000]
        for kind in [GzipKind.independentBlocks, .alignedBlocks] {
            #expect(Reading(kind.pack(bytes), pointsEvery: 5000).points.map(\.output) == expected)
        }
        let members = stride(from: 0, to: 20_000, by: 5000).map { gzip(Array(bytes[$0..<$0 + 5000])) }
        let points = Reading(Array(members.joined()), pointsEvery: 5000).points
        #expect(points.map(\.output) == expected)
        #expect(points.allSatisfy { $0.window.isEmpty && $0.bits == 0 }, "the start of a member needs no window")
    }

    @Test func aMemberReadFromItsStartIsChecked() throws {
        let member = gzip(SeededGenerator.noise(50_000))
        var stream = member + member
        let point = try #require(Reading(stream, pointsEvery: 50_000).points.last)
        #expect(point.input == member.count)
        stream[stream.count - 5] ^= 1
        #expect(Reading(stream, from: point).error == .badStream)
    }

    @Test func aReaderFromAPointSeesTruncationGarbageAndTheLimit() throws {
        let bytes = SeededGenerator.noise(50_000)
        let stream = GzipKind.independentBlocks.pack(bytes)
        let point = try #require(Reading(stream, pointsEvery: 5000).points.last)
        #expect(!point.window.isEmpty)
        for missing in 1...12 {
            let reading = Reading(Array(stream.dropLast(missing)), from: point)
            #expect(!reading.isAtEnd && reading.error == nil, "\(missing) bytes are missing")
        }
        #expect(Reading(stream + [0, 0], from: point).error == .badStream)
        #expect(Reading(stream, from: point, limit: 49_999).error == .limitExceeded)
        #expect(Reading(stream, from: point, limit: 1000).error == .limitExceeded)
    }

    @Test func impossiblePointsAreRefused() {
        let window = [UInt8](repeating: 0, count: InflatePoint.maxWindow)
        let points = [
            InflatePoint(output: 0, input: 20, bits: 8, window: window),
            InflatePoint(output: 0, input: 0, bits: 1, window: window),
            InflatePoint(output: 0, input: 20, bits: 1, window: []),
            InflatePoint(output: 0, input: 20, bits: 0, window: window + [0]),
            InflatePoint(output: 0, input: .max, bits: 0, window: window),
            InflatePoint(output: 0, input: 20, bits: 0, header: BlockHeader(bytes: [3], bitCount: 3), window: []),
            InflatePoint(output: 0, input: 20, bits: 0, header: BlockHeader(bytes: [3], bitCount: 9), window: window),
        ]
        for point in points {
            #expect(throws: DeflateError.self) { _ = try GzipReader(from: point, limit: .max) }
        }
    }
}
