import ChunkCore
import Concurrency
import Integrity
import Testing

@testable import LazyIndex

@Suite struct SideHasherTests {
    /// With one thread, no other is ever free.
    @Test(arguments: [1, 3], [0, 512 << 10, 5_000_001])
    func theDigestDoesNotDependOnFreeThreads(threads: Int, size: Int) async throws {
        let work = try WorkQueue("hash", threads: threads)
        let bytes: [UInt8] = (0..<size).map { UInt8($0 % 251) }
        let digest: Digest = await work.run {
            let hasher = SideHasher(on: work)
            for start in stride(from: 0, to: size, by: 700_001) {
                bytes[start...].prefix(700_001).withUnsafeBytes { hasher.update($0) }
            }
            return hasher.finalize()
        }
        #expect(digest == SHA256.hash(bytes))
    }
}
