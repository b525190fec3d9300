import Deflate
import Testing
import TestSupport

@Suite("A gzip stream gives exactly its bytes or an error")
struct GzipReaderTests {
    private let text = Array(String(repeating: "layers of an image, ", count: 4000).utf8)

    @Test(arguments: GzipKind.allCases) func whatIsCompressedComesBack(kind: GzipKind) {
        let seed = SeededGenerator.seedOfThisRun(environment: [:])
        var random = SeededGenerator(seed: seed)
        let bytes = random.compressibleBytes(250_000) + random.bytes(50_000)
        let stream = kind.pack(bytes)
        for cut in [Cut.whole, .every(4096), .random(seed: seed)] {
            let reading = Reading(stream, cut: cut, limit: UInt64(bytes.count))
            #expect(reading.output == bytes, "\(cut), bytes of seed \(seed)")
            #expect(reading.isAtEnd && reading.error == nil, "\(cut), bytes of seed \(seed)")
            #expect(reading.points.isEmpty, "none were asked for")
        }
    }

    @Test func piecesAreBounded() throws {
        let stream = gzip([UInt8](repeating: 0, count: 4 << 20))
        var reader = try GzipReader(limit: 4 << 20)
        var sizes: [Int] = []
        try stream.withUnsafeBytes { try reader.feed($0) { sizes.append($0.count) } }
        #expect(sizes == [Int](repeating: GzipReader.maxPiece, count: 32))
        let produced = reader.produced
        #expect(produced == 4 << 20)
    }

    @Test func onlyTheEndOfAMemberIsAnEnd() {
        let one = gzip(Array(text.prefix(100)))
        let stream = one + gzip([]) + one
        let ends = [one.count, stream.count - one.count, stream.count]
        for count in 0...stream.count {
            let reading = Reading(Array(stream.prefix(count)))
            #expect(reading.isAtEnd == ends.contains(count), "\(count) of \(stream.count) bytes")
            #expect(reading.error == nil, "\(count) of \(stream.count) bytes")
        }
    }

    // Go's compress/gzip, and with it containerd, refuses all of these.
    @Test func whatFollowsTheLastMemberMustBeAMember() {
        let stream = gzip(text)
        #expect(Reading(stream + [0, 0]).error == .badStream)
        #expect(Reading(stream + [UInt8](repeating: 0, count: 512), cut: .every(1)).error == .badStream)
        #expect(Reading(stream + Array("garbage".utf8)).error == .badStream)
        let single = Reading(stream + [0])
        #expect(!single.isAtEnd, "one byte could still begin a member")
        #expect(Reading(text).error == .badStream)
        #expect(!Reading([]).isAtEnd, "nothing is no stream")
    }

    @Test func aWrongChecksumOrSizeIsRefused() {
        let stream = gzip(text)
        for place in 1...8 {
            var damaged = stream + stream
            damaged[stream.count - place] ^= 1
            #expect(Reading(damaged).error == .badStream, "\(place) bytes before the end of the first member")
        }
    }

    @Test func outputStopsAtTheLimit() {
        let bomb = gzip([UInt8](repeating: 0, count: 64 << 20))
        #expect(bomb.count < 100_000)
        let refused = Reading(bomb, limit: 1 << 20)
        #expect(refused.error == .limitExceeded && refused.output.count <= 1 << 20)
        #expect(Reading(gzip(text), limit: UInt64(text.count)).error == nil)
        #expect(Reading(gzip(text), limit: UInt64(text.count) - 1).error == .limitExceeded)
        #expect(Reading(gzip(text) + gzip([1]), limit: UInt64(text.count)).error == .limitExceeded)
    }

    @Test(arguments: GzipKind.allCases) func flippedBitsNeverGiveOtherBytes(kind: GzipKind) {
        let bytes = Array(text.prefix(3000)) + SeededGenerator.noise(500)
        let stream = kind.pack(bytes)
        for bit in stride(from: 0, to: stream.count * 8, by: 3) {
            var damaged = stream
            damaged[bit / 8] ^= UInt8(1) << UInt8(bit % 8)
            // A flip in a header's time, or one that turns the stream's end into an unfinished header, is no error.
            let reading = Reading(damaged, limit: 1 << 20, pointsEvery: 1000)
            let isWhole = reading.error == nil && reading.isAtEnd
            #expect(!isWhole || reading.output == bytes, "bit \(bit)")
            // Behind a point in a member there is no checksum: other bytes may come, but no trap.
            for point in reading.points.prefix(2) { _ = Reading(damaged, from: point, limit: 1 << 20) }
        }
    }
}

extension SeededGenerator {
    static func noise(_ count: Int) -> [UInt8] {
        var random = SeededGenerator(seed: 1)
        return random.bytes(count)
    }
}
