import Testing

@testable import ImageFormat

@Suite("Places of a compressed layer")
struct GzipCheckpointsTests {
    private static let mebibyte: UInt64 = 1 << 20

    /// A layer of 12 MiB, packed to a half, with a chunk for each MiB and a checkpoint every 4 MiB.
    private func file(files: [Range<Int>] = []) throws -> [UInt8] {
        var notes = GzipCheckpoints.Notes()
        for step in 1...96 {
            let archive = UInt64(step) * Self.mebibyte / 8
            if archive % (4 * Self.mebibyte) == 0 {
                notes.add(.init(archive: archive, stored: archive / 2, bits: 3, window: [1, 2, 3]))
            }
            notes.pass(archive: archive, stored: archive / 2)
        }
        let chunks = (0..<12).map { UInt64($0) * Self.mebibyte..<UInt64($0 + 1) * Self.mebibyte }
        return try #require(GzipCheckpoints.file(notes, chunks: chunks, files: files, size: 6 * Self.mebibyte))
    }

    private func table(_ file: [UInt8]) throws -> [UInt8] {
        Array(file.prefix(try #require(GzipCheckpoints.tableSize(Array(file.prefix(GzipCheckpoints.headSize))))))
    }

    @Test("each chunk is reached from the last place before it, and reading ends at the next stop")
    func checkpoints() throws {
        let file = try file()
        let checkpoints = try #require(GzipCheckpoints(decoding: try table(file)))
        #expect(checkpoints.checkpoints.map(\.chunk) == [0, 4, 8])
        #expect(
            checkpoints.checkpoint(of: 3).archive == 0 && checkpoints.checkpoint(of: 4).archive == 4 * Self.mebibyte)
        #expect(checkpoints.checkpoint(of: 11).firstByte == 4 * Self.mebibyte - 1, "bits of the byte before are needed")
        #expect(checkpoints.checkpoints.dropFirst().allSatisfy { Array(file[$0.window]) == [1, 2, 3] })
        let stops = Array(checkpoints.stops(in: 4..<8))
        #expect(stops.map(\.chunk) == [5, 6, 7] && stops.first?.stored == 5 * Self.mebibyte / 2)
    }

    @Test("each segment begins at a checkpoint, although the budget allows only one for every seventh chunk")
    func segments() throws {
        let (chunk, stored, window) = (Self.mebibyte / 2, UInt64(128 << 10), [UInt8](repeating: 1, count: 8 << 10))
        var notes = GzipCheckpoints.Notes(size: 256 * stored)
        for number in UInt64(1)..<256 {
            notes.add(
                .init(archive: number * chunk, stored: number * stored, window: window, beginsSegment: number % 16 == 0)
            )
        }
        let chunks = (UInt64(0)..<256).map { $0 * chunk..<($0 + 1) * chunk }
        let file = try #require(GzipCheckpoints.file(notes, chunks: chunks, files: [], size: 256 * stored))
        let firsts = try #require(GzipCheckpoints(decoding: try table(file))).checkpoints.map(\.chunk)
        #expect(Set(firsts).isSuperset(of: stride(from: 0, to: 256, by: 16)))
        #expect(firsts.count <= 50)
    }

    @Test("the notes of a layer do not grow with its size, and still reach all of it", arguments: [2, 20, 200])
    func sized(gibibytes: UInt64) throws {
        let size = gibibytes << 30
        let window = [UInt8](repeating: 1, count: 8 << 10)
        var notes = GzipCheckpoints.Notes(size: size)
        var chunks: [Range<UInt64>] = []
        let step = size / 16_384
        for stored in stride(from: 0, to: size, by: Int(step)) {
            notes.add(.init(archive: 3 * stored, stored: stored, window: window))
            chunks.append(3 * stored..<3 * (stored + step))
        }
        for stored in stride(from: 0, through: size, by: Int(size >> 19)) {
            notes.pass(archive: 3 * stored, stored: stored)
        }
        #expect(notes.points.reduce(0) { $0 + $1.window.count } <= 25 << 20 && notes.marks.count <= 1 << 18)
        var wide = GzipCheckpoints.Notes(size: size, isWide: true)
        for point in notes.points { wide.add(point) }
        #expect(wide.points.reduce(0) { $0 + $1.window.count } <= 9 << 20)
        let file = try #require(GzipCheckpoints.file(notes, chunks: chunks, files: [], size: size))
        let checkpoints = try #require(GzipCheckpoints(decoding: try table(file))).checkpoints
        #expect(checkpoints.allSatisfy { $0.end - $0.stored <= size / 1024 } && checkpoints.last?.end == size)
    }

    @Test("there is no stop within a large file")
    func largeFile() throws {
        let checkpoints = try #require(GzipCheckpoints(decoding: try table(try file(files: [1..<5, 6..<8]))))
        #expect(checkpoints.stops(in: 0..<12).map(\.chunk) == [1, 5, 6, 7, 8, 9, 10, 11])
    }

    @Test("a file that is cut off or has places out of order is refused")
    func damaged() throws {
        let table = try table(try file())
        for count in 0..<table.count { #expect(GzipCheckpoints(decoding: Array(table.prefix(count))) == nil) }
        // The second checkpoint begins with the chunk of the third.
        var odd = table
        odd[GzipCheckpoints.headSize + 40] = 8
        #expect(GzipCheckpoints(decoding: odd) == nil)
    }
}
