import ChunkCore
import OCISpec
import Testing

@Suite struct LearnedTraceTests {
    private func rules(chunks: [Int], chunkSize: Int) throws -> LearnedTrace {
        let digest = try #require(Digest(rawBytes: [UInt8](repeating: 1, count: 32)))
        return LearnedTrace(image: digest, blobs: chunks.map { .init(digest: digest, chunks: $0) }) { _, _ in chunkSize
        }
    }

    private func runs(_ runs: (Int, Range<Int>)...) -> [AccessTrace.Run] {
        runs.map { .init(blob: $0.0, chunks: $0.1) }
    }

    @Test func eachChunkKeepsItsFirstPosition() throws {
        let rules = try rules(chunks: [20, 20], chunkSize: 10)
        let trace = try #require(rules.trace(of: runs((0, 5..<7), (1, 5..<6), (0, 3..<9), (0, 9..<10), (1, 5..<6))))
        #expect(trace.runs == runs((0, 5..<7), (1, 5..<6), (0, 3..<5), (0, 7..<10)))
        #expect(trace.bytes == 80)
    }

    @Test func chunksThatTheImageLacksAreSkipped() throws {
        let rules = try rules(chunks: [4], chunkSize: 1)
        #expect(rules.trace(of: runs((1, 0..<2), (0, 2..<1 << 40), (-1, 0..<1)))?.runs == runs((0, 2..<4)))
        #expect(rules.trace(of: runs((0, 4..<8))) == nil)
        #expect(rules.trace(of: []) == nil)
    }

    @Test func aTraceOfAWholeLargeImageIsCutAtTheByteLimit() throws {
        let rules = try rules(chunks: [Limits.maxChunksPerBlob], chunkSize: Limits.maxChunkSize)
        let trace = try #require(rules.trace(of: runs((0, 0..<Limits.maxChunksPerBlob))))
        #expect(trace.runs == runs((0, 0..<256)) && trace.bytes == LearnedTrace.maxChunkBytes)
    }

    @Test func theLongestTraceFitsTheLimitOfADocument() throws {
        let (count, last) = (Limits.maxChunksPerBlob, Limits.maxBlobsPerImage - 1)
        let rules = try rules(chunks: Array(repeating: count, count: last + 1), chunkSize: 4096)
        let scattered = (1...10_000).map { AccessTrace.Run(blob: last, chunks: count - 2 * $0..<count - 2 * $0 + 1) }
        let trace = try #require(rules.trace(of: scattered))
        #expect(trace.runs == Array(scattered.prefix(LearnedTrace.maxChunks)))
        #expect(trace.encoded().count <= LearnedTrace.maxBytes)
    }
}
