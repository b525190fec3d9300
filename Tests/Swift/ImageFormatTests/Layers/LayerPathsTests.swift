import ChunkCore
import ImageFormat
import TestSupport
import Testing

@Suite struct LayerPathsTests {
    private static let chunkSize = 256 << 10

    /// Each file has so many whole chunks.
    private func layer(_ files: KeyValuePairs<String, Int>) throws -> (paths: LayerPaths, index: ChunkIndex) {
        var archive = TarArchive()
        for (name, chunks) in files { archive.add(name, .file, [UInt8](repeating: 1, count: chunks * Self.chunkSize)) }
        var paths = LayerPaths()
        try SplitLayer(archive.whole).headers.withUnsafeBytes { try paths.read(headers: $0) }
        let digest = try #require(Digest(rawBytes: [UInt8](repeating: 0, count: 32)))
        let count = files.reduce(0) { $0 + $1.value }
        return (paths, try ChunkIndex(chunks: (1...count).map { (UInt64($0 * Self.chunkSize), digest) }))
    }

    private func bases(
        _ old: KeyValuePairs<String, Int>, _ new: KeyValuePairs<String, Int>, limit: (Int, Int) = (4, 4 << 20)
    ) throws -> [[Int]] {
        let (old, new) = (try layer(old), try layer(new))
        return new.paths.bases(of: new.index, in: old.paths, old.index, limit: limit).bases
    }

    @Test func basesHaveTheSameOffsetsOfTheSamePathWhereverItMoved() throws {
        #expect(
            try bases(["./a": 1, "./b": 3], ["new": 1, "b": 3, "/a": 1]) == [[], [1, 2], [1, 2, 3], [2, 3], [0]])
    }

    @Test func aFileThatGrewHasNoBasesFarBeyondItsOldEnd() throws {
        #expect(try bases(["a": 1, "b": 1], ["a": 3]) == [[0], [0], []])
    }

    @Test func aPathWithAnotherVersionIsTheSameFileUnlessTheExactOneExists() throws {
        let old: KeyValuePairs = ["lib/libblas-9f3a.so.1.2": 1, "lib/libz.so.1": 1, "lib/libz.so.2": 1]
        let new: KeyValuePairs = ["lib/libz.so.1": 1, "lib/libblas-77c0.so.1.3": 1, "lib/libssl.so.1": 1]
        #expect(try bases(old, new) == [[1], [0], []])
    }

    @Test(arguments: [(1, 4 << 20), (4, 300 << 10)]) func theLimitsKeepTheBestBase(limit: (Int, Int)) throws {
        #expect(try bases(["a": 3], ["a": 3], limit: limit) == [[0], [1], [2]])
    }
}
