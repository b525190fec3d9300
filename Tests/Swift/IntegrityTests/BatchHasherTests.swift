import ChunkCore
import Integrity
import Testing

/// Every implementation that this CPU can run, against libcrypto.
@Suite struct BatchHasherTests {
    private static let hashers = [BatchHasher.single, .fastest] + BatchHasher.vectorized

    /// Its period is a prime, so that no two chunks are alike.
    private static let data: [UInt8] = {
        var out = Array((0..<255).flatMap { SHA256.hash([UInt8($0)]).rawBytes }.prefix(7919))
        while out.count < 5 << 20 { out += out }
        return out
    }()

    private func chunks(_ sizes: [Int], of data: UnsafeRawBufferPointer) -> [BatchHasher.Chunk] {
        sizes.enumerated().map { start, size in
            let bytes = UnsafeRawBufferPointer(rebasing: data[start..<start + size])
            return (bytes, ChunkIndex.Entry(range: UInt64(start)..<UInt64(start + size), digest: SHA256.hash(bytes)))
        }
    }

    private func rejected(_ chunks: [BatchHasher.Chunk], _ hasher: BatchHasher) -> [Int] {
        let batch = HashedBatch(chunks, with: hasher)
        var numbers: [Int] = []
        for number in chunks.indices { do { _ = try batch.verified(number) } catch { numbers.append(number) } }
        return numbers
    }

    @Test(arguments: hashers) func anyNumberOfChunksOfAnySizeAndAlignment(hasher: BatchHasher) {
        let sizes = [
            4096, 1, 55, 8191, 56, 63, 64, 65, 119, 120, 128, 70_001, 4096, 1000, 640, 4096, 33_333, 192, 5000,
        ]
        Self.data.withUnsafeBytes { data in
            for first in sizes.indices {
                for end in first...sizes.count {
                    let batch = chunks(Array(sizes[first..<end]), of: data)
                    #expect(hasher.hash(batch) == batch.map(\.entry.digest))
                }
            }
        }
    }

    @Test(arguments: hashers, 0..<8) func aFlippedBitRejectsOnlyItsOwnChunk(hasher: BatchHasher, lane: Int) {
        Self.data.withUnsafeBytes { data in
            let batch = chunks(Array(repeating: 130, count: 8), of: data)
            for offset in 0..<130 {
                var (damaged, bytes) = (batch, Array(batch[lane].bytes))
                bytes[offset] ^= 1 << (offset % 8)
                bytes.withUnsafeBytes {
                    damaged[lane].bytes = $0
                    #expect(rejected(damaged, hasher) == [lane])
                }
            }
        }
    }

    @Test(arguments: hashers, [0, 1, 700_001]) func chainedChunksMixWithOthers(hasher: BatchHasher, tail: Int) throws {
        try Self.data.prefix(4 * FileContent.chunkSize + tail).withUnsafeBytes { file in
            var chained = ChainedHasher()
            chained.update(file)
            let index = try chained.index(of: FileContent(digest: SHA256.hash(file), size: UInt64(file.count)))
            var batch: [BatchHasher.Chunk] = (0..<index.count).map { number in
                let bytes = file.dropFirst(number * FileContent.chunkSize).prefix(FileContent.chunkSize)
                return (UnsafeRawBufferPointer(rebasing: bytes), index[number])
            }
            batch += chunks([100_000, 2 << 20], of: file)
            #expect(rejected(batch, hasher) == [])
            batch[0].bytes = UnsafeRawBufferPointer(rebasing: batch[0].bytes.dropLast())
            batch[2].bytes = batch[1].bytes
            #expect(rejected(batch, hasher) == [0, 2])
        }
    }
}
