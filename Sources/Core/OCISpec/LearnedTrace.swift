import ChunkCore

/// The rules for access traces that nodes record by themselves and pass to each other: docs/internals/formats/image.md,
/// "Learned traces".
package struct LearnedTrace: Sendable {
    /// Limit of chunks, and therefore of runs.
    package static let maxChunks: Int = 8192
    /// Limit of the raw bytes of these chunks. A wrong trace wastes no more than this per mount.
    package static let maxChunkBytes: UInt64 = 1 << 30
    /// Limit of a document: 8,192 runs × at most 19 bytes and 127 blobs × at most 111, rounded up.
    package static let maxBytes: Int = 256 << 10

    private let image: Digest
    private let blobs: [AccessTrace.Blob]
    private let chunkSize: @Sendable (_ blob: Int, _ chunk: Int) -> Int

    /// - Parameter chunkSize: the raw size of a chunk of `blobs`, by the image's own chunk indexes.
    package init(
        image: Digest, blobs: [AccessTrace.Blob], chunkSize: @escaping @Sendable (_ blob: Int, _ chunk: Int) -> Int
    ) {
        (self.image, self.blobs, self.chunkSize) = (image, blobs, chunkSize)
    }

    /// The chunks of `runs` in order, each at its first occurrence, up to the limits. Chunks that the image does not
    /// have are skipped. Nil when none is left.
    package func trace(of runs: [AccessTrace.Run]) -> AccessTrace? {
        var seen: [Set<Int>] = Array(repeating: [], count: blobs.count)
        var kept: [AccessTrace.Run] = []
        var (count, bytes): (Int, UInt64) = (0, 0)
        taking: for run in runs where blobs.indices.contains(run.blob) {
            for chunk in run.chunks.clamped(to: 0..<blobs[run.blob].chunks) where seen[run.blob].insert(chunk).inserted
            {
                let size: UInt64 = UInt64(chunkSize(run.blob, chunk))
                guard count < Self.maxChunks, bytes + size <= Self.maxChunkBytes else { break taking }
                (count, bytes) = (count + 1, bytes + size)
                var first: Int = chunk
                if let last = kept.last, last.blob == run.blob, last.chunks.upperBound == chunk {
                    first = kept.removeLast().chunks.lowerBound
                }
                kept.append(AccessTrace.Run(blob: run.blob, chunks: first..<chunk + 1))
            }
        }
        return try? AccessTrace(image: image, blobs: blobs, runs: kept, bytes: bytes)
    }
}
