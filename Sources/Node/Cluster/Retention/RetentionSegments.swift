import ChunkCore
import Gossip

/// Divides a blob among holders: docs/internals/formats/cluster.md, "Segments". A value.
///
/// A segment consists of whole buckets of `Coverage`, so a holder's ordinary content record shows exactly which it has.
package struct RetentionSegments: Sendable {
    package static let maxCount: Int = Coverage.maxBuckets

    package let count: Int
    private let chunkCount: Int
    private let buckets: Int

    package init(chunkCount: Int, rawSize: UInt64) {
        self.chunkCount = max(1, chunkCount)
        buckets = min(Self.maxCount, self.chunkCount)
        let most = Int(clamping: max(1, rawSize / Rendezvous.segmentBytes))
        // A power of two divides 64 buckets evenly.
        count = min(buckets, 1 << (Int.bitWidth - 1 - most.leadingZeroBitCount))
    }

    package func segment(of chunk: Int) -> Int { chunk * buckets / chunkCount * count / buckets }

    package func chunks(of segment: Int) -> Range<Int> { firstChunk(of: segment)..<firstChunk(of: segment + 1) }

    /// One bit for each segment whose chunks are all resident. Bit n % 8 of byte n / 8 is chunk n.
    package func complete(in residency: [UInt8]) -> UInt64 {
        func isResident(_ chunk: Int) -> Bool {
            chunk / 8 < residency.count && residency[chunk / 8] >> (chunk % 8) & 1 == 1
        }
        return (0..<count).filter { chunks(of: $0).allSatisfy(isResident) }.reduce(0) { $0 | 1 << $1 }
    }

    private func firstChunk(of segment: Int) -> Int {
        let bucket: Int = (segment * buckets + count - 1) / count
        return (bucket * chunkCount + buckets - 1) / buckets
    }
}
