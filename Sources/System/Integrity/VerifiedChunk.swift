import ChunkCore

/// Bytes whose hash matches the chunk index. Backing files are written only from values of this type (invariant I2).
///
/// It can only be made by hashing. It borrows the bytes: they must be private to this process (the sender must not be
/// able to alter them after the check) and outlive the value, which cannot be copied.
package struct VerifiedChunk: ~Copyable {
    /// The checked bytes.
    package let bytes: UnsafeRawBufferPointer
    /// Their digest, equal to the index entry's.
    package let digest: Digest

    /// Hashes `bytes` and compares size and digest with the index entry.
    package init(checking bytes: UnsafeRawBufferPointer, against entry: ChunkIndex.Entry) throws(ChunkMismatch) {
        try self.init(bytes, entry, hashed: nil)
    }

    fileprivate init(_ bytes: UnsafeRawBufferPointer, _ entry: ChunkIndex.Entry, hashed: Digest?) throws(ChunkMismatch)
    {
        guard bytes.count == entry.size else {
            throw .size(expected: entry.size, found: bytes.count)
        }
        let found: Digest = hashed ?? entry.hash(bytes)
        guard found == entry.digest else { throw .digest(expected: entry.digest, found: found) }
        self.bytes = bytes
        digest = found
    }
}

/// Chunks that were hashed together. It borrows their bytes on the same terms as `VerifiedChunk`.
package struct HashedBatch: ~Copyable {
    private let chunks: [BatchHasher.Chunk]
    private var digests: [Digest?]

    package init(_ chunks: [BatchHasher.Chunk], with hasher: BatchHasher) {
        (self.chunks, digests) = (chunks, chunks.map { _ in nil })
        let sized: [Int] = chunks.indices.filter { chunks[$0].bytes.count == chunks[$0].entry.size }
        for (number, digest) in zip(sized, hasher.hash(sized.map { chunks[$0] })) { digests[number] = digest }
    }

    /// Compares size and digest of one chunk with its index entry.
    package func verified(_ number: Int) throws(ChunkMismatch) -> VerifiedChunk {
        try VerifiedChunk(chunks[number].bytes, chunks[number].entry, hashed: digests[number])
    }
}

extension ChunkIndex.Entry {
    /// The value that equals `digest` if these are the chunk's bytes. They must have its size.
    package func hash(_ bytes: UnsafeRawBufferPointer) -> Digest {
        guard let link else { return SHA256.hash(bytes) }
        var hasher: ResumableSHA256 = ResumableSHA256(from: link.previous, at: range.lowerBound)
        hasher.update(bytes)
        return link.isLast ? hasher.digest : hasher.state
    }
}

/// The difference between given bytes and the chunk that they should be.
package enum ChunkMismatch: Error, Equatable, CustomStringConvertible {
    case size(expected: Int, found: Int)
    case digest(expected: Digest, found: Digest)

    package var description: String {
        switch self {
        case .size(let expected, let found): "chunk has \(found) bytes, expected \(expected)"
        case .digest(let expected, let found): "chunk hashes to \(found), expected \(expected)"
        }
    }
}
