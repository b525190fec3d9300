import ChunkCore
import Integrity
import TestSupport
import Testing

/// Against libcrypto.
@Suite struct ArchiveHasherTests {
    private func part(_ range: Range<Int>, of data: UnsafeRawBufferPointer) -> UnsafeRawBufferPointer {
        UnsafeRawBufferPointer(rebasing: data[range])
    }

    /// Hashes the archive's first `begun` bytes alone, and offers the rest with the chunk.
    private func agrees(_ archive: UnsafeRawBufferPointer, begun: Int, _ chunk: UnsafeRawBufferPointer) -> Bool {
        var hasher = ArchiveHasher(.fastest)
        hasher.update(part(0..<begun, of: archive))
        var rest = part(begun..<archive.count, of: archive)
        let digest = hasher.hash(chunk, along: &rest)
        hasher.update(rest)
        return digest == SHA256.hash(chunk) && hasher.digest == SHA256.hash(archive)
    }

    @Test func everyPairOfAlignments() {
        var random = SeededGenerator.ofThisRun()
        random.bytes(1024).withUnsafeBytes { data in
            for first in 0..<64 {
                let wrong = (512..<576).filter {
                    !agrees(part(first..<first + 300, of: data), begun: 0, part($0..<$0 + 200, of: data))
                }
                #expect(wrong == [], "the archive begins at \(first)")
            }
        }
    }

    @Test func everyLengthAfterEveryPartOfABlock() {
        var random = SeededGenerator.ofThisRun()
        random.bytes(1024).withUnsafeBytes { data in
            for begun in 0...64 {
                let wrong = (0...192).filter { size in
                    !agrees(part(0..<begun + size, of: data), begun: begun, part(512..<712, of: data))
                        || !agrees(part(0..<begun + 256, of: data), begun: begun, part(512..<512 + size, of: data))
                }
                #expect(wrong == [], "\(begun) bytes were hashed before")
            }
        }
    }

    @Test(arguments: [BatchHasher.fastest, .single]) func anyMixOfStepsAndChunks(kind: BatchHasher) {
        var random = SeededGenerator.ofThisRun()
        random.bytes(4 << 20).withUnsafeBytes { data in
            func range(from start: Int) -> Range<Int> {
                let limit = 1 << Int.random(in: 0...17, using: &random)
                return start..<min(data.count, start + Int.random(in: 0...limit, using: &random))
            }
            var hasher = ArchiveHasher(kind)
            var done = 0
            while done < data.count {
                var rest = part(range(from: done), of: data)
                done += rest.count
                for _ in 0..<Int.random(in: 0...3, using: &random) {
                    let chunk = part(range(from: Int.random(in: 0..<data.count, using: &random)), of: data)
                    #expect(hasher.hash(chunk, along: &rest) == SHA256.hash(chunk))
                }
                hasher.update(rest)
            }
            #expect(hasher.digest == SHA256.hash(data))
        }
    }

    /// libcrypto counts a message's bits in two words.
    @Test func theLengthCarriesAt512MiB() {
        var hasher = ArchiveHasher(.fastest)
        var expected = SHA256()
        [UInt8](repeating: 7, count: 3 << 20).withUnsafeBytes { data in
            for _ in 0..<171 {
                var rest = data
                _ = hasher.hash(data, along: &rest)
                #expect(rest.isEmpty == BatchHasher.fastest.interleaves)
                hasher.update(rest)
                expected.update(data)
            }
        }
        let digest = expected.finalize()
        #expect(hasher.digest == digest)
    }
}
